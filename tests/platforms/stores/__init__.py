"""Azure Storage, Google Cloud Storage and MySQL as destinations."""
