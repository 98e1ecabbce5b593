"""Pipelines that get one record which a sink or destination cannot hold. They have a stack of their own."""
