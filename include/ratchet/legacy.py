"""Functions with the signatures of earlier releases. They are imported only through `ratchet.aliases`."""

from __future__ import annotations

from pyspark.sql import SparkSession

from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import SliceWork
from ratchet.protocol import process
from ratchet.spark.servers import Servers
from ratchet.spark.slice import run_slice
from ratchet.spec.pipeline import Pipeline


def process_slice(spark: SparkSession, ledger: Ledger, spec: Pipeline, work: SliceWork, kafka: dict[str, str]) -> str:
    """Process a slice, cast its vote, and return a one-line summary."""
    servers = Servers(kafka)
    return str(process.process_slice(ledger, spec, work, lambda: run_slice(spark, spec, work, ledger.url, servers)))
