"""A spec whose key declares only `id`. Every release since 837a62c5 can load it."""

from ratchet import Debezium, Json, Pipeline, Topic, Upsert


def spec_of(name: str, private: bool = False, **topic: object) -> Pipeline:
    source = Topic(f"keys_{name}", key=Json("id bigint not null"), **{"value": Debezium("v int"), **topic})
    return Pipeline(name=name, source=source, sinks=[Upsert(name, key="id bigint", columns="v int")], private=private)
