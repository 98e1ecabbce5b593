"""`python -m ratchet.source.compile` precompiles the record scanner, so that workers need not wait for it.

The machine code is cached next to the module or in NUMBA_CACHE_DIR. It is rebuilt when the module, numba or the CPU
type changes.
"""

from __future__ import annotations


def compile_source() -> None:
    """Compile the scanner unless it is cached."""
    # The functions have explicit signatures, so importing them compiles them.
    import ratchet.source.fetch.scanner  # pyright: ignore[reportUnusedImport]  # noqa: F401


if __name__ == "__main__":
    compile_source()
