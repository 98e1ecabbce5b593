"""Definitions shared by the schema-based binary formats, Avro and Protobuf."""

from decimal import MAX_PREC, Context, Decimal

_EXACT = Context(prec=MAX_PREC)


class InvalidSchema(ValueError):
    """A schema cannot be used. The message gives the reason."""


def decimal_of(unscaled: bytes, scale: int) -> Decimal:
    """Convert a big-endian two's complement integer and a scale to a decimal, without rounding."""
    return Decimal(int.from_bytes(unscaled, "big", signed=True)).scaleb(-scale, _EXACT)
