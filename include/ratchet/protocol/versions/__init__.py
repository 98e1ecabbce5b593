"""Code and decoder versions, and the work that earlier ones left behind."""
