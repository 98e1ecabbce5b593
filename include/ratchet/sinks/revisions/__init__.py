"""How a replay or release replaces a sink's rows, and how the change is measured."""
