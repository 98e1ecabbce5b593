"""The Pipelines page and the exporter, without a server."""
