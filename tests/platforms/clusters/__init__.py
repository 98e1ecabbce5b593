"""Cluster deploy mode on YARN and Kubernetes."""
