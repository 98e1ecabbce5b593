"""The pipeline that the clusters run."""
