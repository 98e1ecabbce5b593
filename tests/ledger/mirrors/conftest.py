"""Spark for the mirrors that have a SQL or DataFrame transform."""

from tests.ledger.guides.conftest import sandbox_on_spark_connect as sandbox_on_spark_connect
from tests.ledger.guides.conftest import session as session
