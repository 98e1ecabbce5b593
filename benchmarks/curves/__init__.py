"""How the cost grows: the measured curves."""

from benchmarks.curves import appends, history, idle, keys, messages, past, revised, waiting
from benchmarks.curves.curve import Curve

CURVES: dict[str, Curve] = {
    **appends.CURVES,
    "messages": messages.CURVE,
    "history": history.CURVE,
    "revised": revised.CURVE,
    "waiting": waiting.CURVE,
    "idle": idle.CURVE,
    **keys.CURVES,
    "past": past.CURVE,
    "past_rows": past.ROWS,
}
"""By the name that `make curves CURVES=…` knows, in the order in which they are measured."""
