"""ratchet installed from its wheel into other projects."""
