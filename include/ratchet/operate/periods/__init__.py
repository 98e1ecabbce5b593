"""Closing periods, announcing them, and registering them in `migrate`."""
