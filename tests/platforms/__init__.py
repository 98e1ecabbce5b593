"""Logins, stores and clusters, on local servers and stand-ins. `make test-platforms` runs these."""
