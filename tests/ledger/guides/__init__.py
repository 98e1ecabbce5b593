"""The examples with which the guides open."""
