"""Starting offsets, source generations and topic changes."""
