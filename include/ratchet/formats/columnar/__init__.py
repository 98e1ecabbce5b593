"""Building Arrow arrays for whole batches, shared by the decoders."""
