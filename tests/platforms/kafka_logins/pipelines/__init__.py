"""Pipelines that the triggerer starts. Each reads with one login and writes with another."""

from datetime import timedelta

from ratchet import Append, Arrivals, Json, Pipeline, Topic


def copying(login: str, **destination) -> Pipeline:
    return Pipeline(
        name=login,
        kafka=login,
        runs=Arrivals(min_records=6, max_wait=timedelta(seconds=30)),
        source=Topic(login, value=Json("n bigint")),
        sinks=[Append(f"{login}_rows", columns="n bigint", **destination)],
    )
