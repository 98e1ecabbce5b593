"""The wide record shape: an order of about 1 KB of JSON with 40 leaf fields, nesting, decimals and timestamps.

Every value is a hash of the record's number, so a check can regenerate any record without reading the topic.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

_MONEY = "decimal(12,2)"
TYPES = {
    "id": "bigint",
    "reference": "string",
    **dict.fromkeys(("created_at", "paid_at", "updated_at"), "timestamp"),
    **dict.fromkeys(("status", "channel", "currency"), "string"),
    **dict.fromkeys(("subtotal", "tax", "shipping", "discount", "total"), _MONEY),
    "is_gift": "boolean",
    **dict.fromkeys(("coupon", "session_id", "ip_address", "client", "note"), "string"),
    "customer": "struct<id: bigint, name: string, email: string, phone: string, tier: string>",
    "address": "struct<street: string, city: string, zip: string, country: string, lat: double, lon: double>",
    "payment": "struct<method: string, token: string, last4: string, installments: int, risk: int>",
    "items": f"array<struct<sku: string, title: string, category: string, quantity: int, price: {_MONEY}>>",
}
"""The declared type of each column, in a syntax that both ratchet and Spark accept."""
COLUMNS = ", ".join(f"{name} {kind}" for name, kind in TYPES.items())
NESTED = tuple(name for name, kind in TYPES.items() if "<" in kind)
_POSTGRES_TYPES = {"string": "text", "timestamp": "timestamptz"}
POSTGRES_COLUMNS = ", ".join(
    f"{name} {'jsonb' if name in NESTED else _POSTGRES_TYPES.get(kind, kind)}" for name, kind in TYPES.items()
)
"""The column definitions of a peer's table, with the types that ratchet uses."""

_FIRST_ID = 1_000_000
_START_MILLIS = 1_767_225_600_000
_SYLLABLES = "ba be chi da do el fa gor han is ka ko la li mar mi na no or pe ra ri sa sten ta to ur va wen zo".split()
_WORDS = [a + b + c for a in _SYLLABLES for b in _SYLLABLES for c in ("", "n", "s", "ra", "lé")]
_HEX = np.frombuffer(b"0123456789abcdef", np.uint8)

Text = pa.Array | str


class Orders:
    """The orders with the given record numbers, generated column by column."""

    def __init__(self, numbers: np.ndarray):
        self._numbers = numbers
        self.ids = _FIRST_ID + numbers
        self.customer_ids = self._integer("customer", 1, 5_000_000)
        self.created_millis = _START_MILLIS + numbers * 40 + self._integer("created", 0, 40)
        self.item_counts = self._integer("items", 1, 4)
        self._quantities = [self._integer(f"quantity {item}", 1, 6) for item in range(3)]
        self._prices = [self._integer(f"price {item}", 199, 50_000) for item in range(3)]
        self._subtotal = np.sum(
            [self._quantities[i] * self._prices[i] * (i < self.item_counts) for i in range(3)], axis=0
        )
        self._has_coupon = self._integer("has coupon", 0, 4) == 0
        self._tax = self._subtotal * 19 // 100
        self._shipping = self._integer("shipping", 0, 1_500)
        self._discount = self._subtotal // 10 * self._has_coupon
        self.total_cents = self._subtotal + self._tax + self._shipping - self._discount

    def to_json(self) -> pa.Array:
        """Return each order as JSON text."""
        paid = self.created_millis + self._integer("paid", 500, 600_000)
        octets = [self._digits(f"ip {octet}", 1, 255) for octet in range(4)]
        items = [pc.if_else(pa.array(item < self.item_counts), self._item(item), None) for item in range(3)]
        return _object(
            {
                "id": text(self.ids),
                "reference": _quoted(self._hex("reference", 16), self._hex("reference 2", 16)),
                "created_at": _timestamp(self.created_millis),
                "paid_at": _timestamp(paid),
                "updated_at": _timestamp(paid + self._integer("updated", 0, 86_400_000)),
                "status": _quoted(self._choice("status", ("paid", "packed", "shipped", "delivered", "returned"))),
                "channel": _quoted(self._choice("channel", ("web", "ios", "android", "store"))),
                "currency": _quoted(self._choice("currency", ("EUR", "USD", "GBP", "CHF"))),
                "subtotal": _decimal(self._subtotal, 2),
                "tax": _decimal(self._tax, 2),
                "shipping": _decimal(self._shipping, 2),
                "discount": _decimal(self._discount, 2),
                "total": _decimal(self.total_cents, 2),
                "is_gift": text(self._integer("gift", 0, 10) == 0),
                "coupon": pc.if_else(pa.array(self._has_coupon), _quoted(self._hex("coupon", 8)), "null"),
                "session_id": _quoted(self._hex("session", 16)),
                "ip_address": _quoted(pc.binary_join_element_wise(*octets, ".")),
                "client": _quoted("shop/", self._digits("major", 3, 9), ".", self._digits("minor", 0, 40)),
                "note": _quoted(self._words("note", 4)),
                "customer": self._customer(),
                "address": self._address(),
                "payment": self._payment(),
                "items": concat("[", pc.binary_join_element_wise(*items, ",", null_handling="skip"), "]"),
            }
        )

    def _customer(self) -> pa.Array:
        return _object(
            {
                "id": text(self.customer_ids),
                "name": _quoted(pc.utf8_title(self._words("name", 2))),
                "email": _quoted(self._words("email", 1), self._digits("email 2", 1, 9_999), "@example.com"),
                "phone": _quoted("+", self._digits("phone", 10**10, 10**11)),
                "tier": _quoted(self._choice("tier", ("basic", "silver", "gold"))),
            }
        )

    def _address(self) -> pa.Array:
        return _object(
            {
                "street": _quoted(self._digits("house", 1, 400), " ", pc.utf8_title(self._words("street", 2))),
                "city": _quoted(pc.utf8_title(self._words("city", 1))),
                "zip": _quoted(self._digits("zip", 10_000, 100_000)),
                "country": _quoted(self._choice("country", ("DE", "FR", "GB", "US", "CH", "NL", "ES"))),
                "lat": _decimal(self._integer("lat", 3_500_000, 6_000_000), 5),
                "lon": _decimal(self._integer("lon", 0, 3_000_000), 5),
            }
        )

    def _payment(self) -> pa.Array:
        return _object(
            {
                "method": _quoted(self._choice("method", ("card", "wallet", "invoice", "transfer"))),
                "token": _quoted(self._hex("token", 16)),
                "last4": _quoted(self._digits("last4", 1_000, 10_000)),
                "installments": self._digits("installments", 1, 13),
                "risk": self._digits("risk", 0, 1_000),
            }
        )

    def _item(self, item: int) -> pa.Array:
        return _object(
            {
                "sku": _quoted(self._hex(f"sku {item}", 10)),
                "title": _quoted(self._words(f"title {item}", 3)),
                "category": _quoted(self._choice(f"category {item}", _WORDS[:60])),
                "quantity": text(self._quantities[item]),
                "price": _decimal(self._prices[item], 2),
            }
        )

    def _hash(self, field: str) -> np.ndarray:
        """Return SplitMix64 of each record number, seeded by the field's name."""
        bits = (self._numbers.astype(np.uint64) + np.uint64(zlib.crc32(field.encode()) << 32)) * 0x9E3779B97F4A7C15
        bits = (bits ^ (bits >> 30)) * 0xBF58476D1CE4E5B9
        bits = (bits ^ (bits >> 27)) * 0x94D049BB133111EB
        return bits ^ (bits >> 31)

    def _integer(self, field: str, low: int, until: int) -> np.ndarray:
        return low + (self._hash(field) % (until - low)).astype(np.int64)

    def _digits(self, field: str, low: int, until: int) -> pa.Array:
        return text(self._integer(field, low, until))

    def _choice(self, field: str, options: Sequence[str]) -> pa.Array:
        return pa.array(options).take(self._integer(field, 0, len(options)))

    def _words(self, field: str, count: int) -> pa.Array:
        return pc.binary_join_element_wise(*(self._choice(f"{field} {word}", _WORDS) for word in range(count)), " ")

    def _hex(self, field: str, length: int) -> pa.Array:
        nibbles = (self._hash(field)[:, None] >> np.arange(0, 4 * length, 4, dtype=np.uint64)) & 15
        return pa.array(_HEX[nibbles].view(f"S{length}").ravel()).cast(pa.string())


def concat(*parts: Text) -> pa.Array:
    """Concatenate strings and string arrays row by row."""
    return pc.binary_join_element_wise(*parts, "")


def text(values: np.ndarray) -> pa.Array:
    return pa.array(values).cast(pa.string())


def _quoted(*parts: Text) -> pa.Array:
    return concat('"', *parts, '"')


def _decimal(unscaled: np.ndarray, scale: int) -> pa.Array:
    return concat(text(unscaled // 10**scale), ".", pc.utf8_lpad(text(unscaled % 10**scale), scale, "0"))


def _timestamp(millis: np.ndarray) -> pa.Array:
    return _quoted(pc.replace_substring(text(millis.astype("datetime64[ms]")), " ", "T"), "Z")


def _object(fields: Mapping[str, pa.Array]) -> pa.Array:
    parts = [part for name, values in fields.items() for part in (f',"{name}":', values)]
    return concat("{" + parts[0][1:], *parts[1:], "}")
