"""Project scaffolding, column inference and spec warnings."""
