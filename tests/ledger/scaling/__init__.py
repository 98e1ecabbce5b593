"""Query cost with long histories and many pipelines."""
