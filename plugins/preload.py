"""Preloads ratchet's libraries, as the installed plugin does. Tasks then fork with them loaded."""

from ratchet.airflow.preload import preload

preload()
