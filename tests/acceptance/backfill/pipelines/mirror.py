from examples.mirror import PIPELINE as PIPELINE
