from ..specs import spec_of

PIPELINE = spec_of("cased")
