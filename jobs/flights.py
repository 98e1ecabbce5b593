"""Turns flight records into the rows of three sinks, and invalid records into dead letters."""

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

REQUIRED = ("time_hour", "minute", "carrier", "flight", "origin", "dest")


def transform(flights: DataFrame) -> dict[str, DataFrame]:
    """Return the rows for each sink, which takes the columns that the spec declares for it."""
    rows = flights.withColumns(
        {
            "scheduled": F.col("time_hour") + F.make_dt_interval(mins=F.col("minute")),
            # An early departure does not make up for a late one. A canceled flight has a null delay.
            "delay": F.when(F.col("dep_delay") < 0, 0).otherwise(F.col("dep_delay")),
            "error": _error(),
        }
    )
    valid = rows.where(F.col("error").isNull())
    return {
        "flights": valid,
        "delay_by_carrier_month": valid.where(F.col("delay").isNotNull()),
        "last_flight": valid.where(F.col("tailnum").isNotNull()),
        "dead_letters": rows.where(F.col("error").isNotNull()),
    }


def _error() -> Column:
    """Return the first reason why a record is invalid, or null."""
    missing = [F.when(F.col(name).isNull(), f"a flight without {name}") for name in REQUIRED]
    to_itself = F.when(F.col("origin") == F.col("dest"), F.format_string("a flight from %s to itself", "origin"))
    return F.coalesce(*missing, to_itself)
