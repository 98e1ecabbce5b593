"""The versions of a pipeline's code, with which its results are compared."""
