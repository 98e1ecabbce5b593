"""The records and reference tables of these transforms, and the decorator that lists them."""

import json
from dataclasses import dataclass
from random import Random

from ratchet import Append, Json, Pipeline, Topic

COLUMNS = (
    "id bigint, kind string, customer string, country string, amount double, at timestamp, tags array<string>, "
    "items array<struct<sku: string, qty: int>>, payload string"
)
COUNTRIES = [("de", "Germany", 1.1), ("fr", "France", 1.2), ("us", "United States", 1.0)]
PRODUCTS = [("a", "Anvil", 3.0), ("b", "Bolt", 0.5), ("c", "Cog", 1.25)]


def orders(count=24):
    """Every id occurs twice. Some amounts are null, some countries unknown and some arrays empty."""
    random = Random(7)
    return [
        {
            "id": number // 2,
            "kind": "refund" if number % 6 == 5 else "payment",
            "customer": random.choice([" Ann ", "bob", "Cy", "dee"]),
            "country": random.choice(["de", "fr", "us", "xx"]),
            "amount": None if number % 7 == 3 else random.randrange(1, 400) / 4,
            "at": f"2026-03-{1 + number % 5:02}T{number % 24:02}:30:00Z",
            "tags": random.choices(["new", "gift", "rush"], k=number % 4),
            "items": [{"sku": random.choice("abc"), "qty": random.randrange(1, 5)} for _ in range((number + 1) % 4)],
            "payload": json.dumps({"channel": random.choice(["web", "app"]), "score": number}),
        }
        for number in range(count)
    ]


def countries(df):
    return df.sparkSession.createDataFrame(COUNTRIES, "country string, name string, rate double")


def products(df):
    return df.sparkSession.createDataFrame(PRODUCTS, "sku string, title string, price double")


@dataclass(frozen=True)
class Case:
    function: object
    sink: object
    refusal: str | None

    @property
    def spec(self):
        transform = f"{self.function.__module__}:{self.function.__name__}"
        return Pipeline(name="shop", source=Topic("shop", value=Json(COLUMNS)), transform=transform, sinks=[self.sink])


CASES = {}


def case(sink, refusal=None):
    """List a transform, with its sink or an Append's columns, and the words with which it must be refused."""

    def register(function):
        listed = Case(function, Append("out", columns=sink) if isinstance(sink, str) else sink, refusal)
        assert CASES.setdefault(function.__name__, listed).function.__module__ == function.__module__
        return function

    return register
