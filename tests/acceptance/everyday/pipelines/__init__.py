"""One module per example, named after its pipeline."""
