"""Starting offsets, and the topics and topic generations that a pipeline reads."""
