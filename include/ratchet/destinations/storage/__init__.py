"""Where files and lake tables are stored: a local directory or S3."""
