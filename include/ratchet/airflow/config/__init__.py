"""Converts Airflow's connections to the settings of ratchet's clients."""
