from examples.deduplicated import PIPELINE as PIPELINE
from tests.participants.killing import add_points

add_points(type(PIPELINE.sinks[0]), "fold", lambda sink, conn, of: f"{of.pipeline}.fold")
