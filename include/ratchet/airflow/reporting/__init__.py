"""Reports a run's progress and result through logs, notes, assets and callbacks."""
