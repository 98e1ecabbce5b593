"""Sinks as their readers and database administrators use them."""
