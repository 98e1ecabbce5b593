from examples.mariadb_orders import PIPELINE as PIPELINE
from ratchet.destinations.sql_table.client import SqlTableClient
from tests.participants.killing import add_points

add_points(SqlTableClient, "apply", "mariadb_orders.apply")
add_points(SqlTableClient, "_write", "mariadb_orders.write")
