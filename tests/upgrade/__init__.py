"""Programs and stored data of earlier releases, used with the current code."""
