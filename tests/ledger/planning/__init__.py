"""Whether a run is needed, and which records it takes."""
