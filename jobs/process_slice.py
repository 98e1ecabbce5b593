"""Runs ratchet's Spark application, for scripts that submit it by this path."""

from ratchet.spark.process_slice import main, run

__all__ = ["main"]

if __name__ == "__main__":
    run()
