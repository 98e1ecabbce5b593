"""Fifty Debezium topics, loaded by one pipeline with routes and by one pipeline each."""

from ratchet import Debezium, KafkaConnect, Pipeline, Route, Topic, Upsert

TABLES = [f"table_{number:02}" for number in range(50)]


def _route(schema: str, table: str) -> Route:
    # Different column names keep the tables from sharing a decoder.
    columns = f"{table}_name string, amount bigint"
    source = Topic(table, key=KafkaConnect("id bigint not null"), value=Debezium(columns))
    return Route(source, sinks=[Upsert(f"{schema}.{table}", key="id bigint", columns=columns)])


ROUTED = Pipeline(name="routed", routes=[_route("routed", table) for table in TABLES])
SEPARATE = [Pipeline(name=table, **dict(_route("separate", table))) for table in TABLES]
PIPELINES = [ROUTED, *SEPARATE]
