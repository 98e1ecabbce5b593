"""The schema registry client, and the framing that names a record's schema."""
