"""JSON in UTF-8, as a spec declares it; `json_decoder` says what a value means."""

from __future__ import annotations

from typing import Literal

from ratchet.formats.port import Decoder, Format, Use


class Json(Format, frozen=True):
    """Values are JSON in UTF-8 with these columns; other fields are ignored."""

    kind: Literal["json"] = "json"
    rows: Literal["object", "array"] = "object"
    """What a value is: `"object"`, which gives one row, or `"array"` of objects, each of which gives a row, numbered in
    `_n`."""

    registry: str | None = None
    """The id of the connection of the registry by whose ids values name their JSON Schema, in front of the JSON or in a
    header. The id must be there; the columns say what a value means."""
    quoted_numbers: bool = False
    """Whether integers, floats and numeric timestamps may also be sent as strings, such as `"42"`."""

    @property
    def connections(self) -> tuple[str, ...]:
        return () if self.registry is None else (self.registry,)

    @property
    def one_row(self) -> bool:
        return self.rows == "object"

    @property
    def corrected_in(self) -> int:
        return 2 if any(str(column.source).partition(".")[0] == "payload" for column in self.written) else 1

    def count_rows(self, value: bytes) -> int:
        from ratchet.formats.measures import json_rows

        return 1 if self.one_row else json_rows(value)

    def decoder(self, use: Use) -> Decoder:
        from ratchet.formats.json.decoder import JsonDecoder
        from ratchet.formats.json.guard import GuardedJson

        decoder = GuardedJson(JsonDecoder(self.written, self.rows, self.quoted_numbers))
        if self.registry is None:
            return decoder
        from ratchet.formats.json.framed import RegisteredJson
        from ratchet.formats.registry.client import Registry
        from ratchet.formats.registry.framing import Framing

        return RegisteredJson(decoder, Registry.of(self.registry, use), Framing(use.part, "JSON"))
