"""The steps of a slice's job, on the worker path and the DataFrame path."""
