from ..specs import spec

PIPELINE = spec("upgraded", schedule="@daily")
