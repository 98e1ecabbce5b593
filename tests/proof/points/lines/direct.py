from tests.proof.points.lines.shape import direct

PIPELINE = direct("direct")
