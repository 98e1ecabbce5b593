"""Where files and lake tables are stored: a local directory, S3, Azure Storage or Google Cloud Storage."""
