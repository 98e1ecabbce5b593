"""Kept records as a source: the chunk format, its writer and its checking reader."""
