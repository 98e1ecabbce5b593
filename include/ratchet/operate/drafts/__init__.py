"""Inference of a spec from sample records, and its check against them, for `ratchet init`."""
