"""The `CloudEvents` format declaration."""

from __future__ import annotations

import re
from typing import ClassVar, Literal

from pydantic import Field, InstanceOf, SerializeAsAny, model_validator

from ratchet.formats.port import Decoder, Format, Use
from ratchet.spec.columns import Column, FieldPath, parse_columns
from ratchet.spec.format_options import DEFAULTS, FormatOptions
from ratchet.spec.source import DeclaredFormat, Location

_ATTRIBUTE = re.compile("[a-z0-9]+")
_DATA = ("data", "data_base64")


class CloudEvents(Format, frozen=True):
    """Each record is a CloudEvents 1.0 event, in the mode indicated by its `content-type` header.

    In structured mode the value is the whole event as JSON. In binary mode the attributes are headers and the value is
    the event data.
    """

    reads_earlier_names: ClassVar[bool] = True
    kind: Literal["cloudevents"] = "cloudevents"
    columns: str = Field(kw_only=False)
    """The columns read from event attributes, including extension attributes, such as
    `"id string, type string, at timestamp from time, tenant string"`.
    """
    data: SerializeAsAny[InstanceOf[DeclaredFormat]] | None = None
    """The format of the event data, which declares its own columns. If omitted, the data is ignored."""

    @model_validator(mode="before")
    @classmethod
    def _options_belong_to_data(cls, given: dict[str, object]) -> dict[str, object]:
        for name in (name for name in DEFAULTS if name in given and name not in cls.model_fields):
            raise ValueError(f"{name}: set it in the format of the data, as in data=Json(…, {name}=…)")
        return given

    @model_validator(mode="after")
    def _columns_are_attributes(self) -> CloudEvents:
        if not self.attributes:
            raise ValueError('columns: declare an attribute, for example CloudEvents("id string", data=Json(…))')
        for column, path in ((each, source) for each in self.attributes for source in each.sources):
            assert isinstance(path, FieldPath)
            name, *inner = path.names
            if not inner and name in _DATA:
                raise ValueError(f"columns: {name!r} is not an attribute. Use data=Json(…) or another format")
            if inner or not _ATTRIBUTE.fullmatch(name):
                raise ValueError(
                    f"columns: column {column.name!r}: {path} is not a valid attribute name (a to z and 0 to 9). Use "
                    f"{column.name} {column.type} from …"
                )
        if self.data is not None and self.data.deletes:
            raise ValueError(
                f"data: {type(self.data).__name__}(…) can delete rows, which is not supported for event data"
            )
        names = {column.name.lower() for column in parse_columns(self.columns)}
        for column in () if self.data is None else self.data.fields:
            if column.name.lower() in names:
                raise ValueError(f"data: column {column.name!r} is also declared as an attribute")
        return self

    @property
    def attributes(self) -> tuple[Column, ...]:
        return tuple(column for column in parse_columns(self.columns) if isinstance(column.source, FieldPath))

    @property
    def fields(self) -> tuple[Column, ...]:
        return (*parse_columns(self.columns), *(() if self.data is None else self.data.fields))

    @property
    def documents(self) -> tuple[str, ...]:
        return () if self.data is None else self.data.documents

    @property
    def connections(self) -> tuple[str, ...]:
        return () if self.data is None else self.data.connections

    @property
    def one_row(self) -> bool:
        return self.data is None or self.data.one_row_per_record

    @property
    def corrected_in(self) -> int:
        return 1 if self.data is None else self.data.corrected_in

    def locate_field(self, column: Column, path: FieldPath) -> Location:
        if self.data is not None and column in self.data.fields:
            return "data", *self.data.locate_field(column, path)
        return path.names

    def decoder(self, use: Use) -> Decoder:
        from ratchet.formats.cloudevents.decoder import CloudEventsDecoder
        from ratchet.formats.unwrapping import decoder_of

        data = None if self.data is None else decoder_of(self.data, use)
        replacement = self.data.nul_replacement if isinstance(self.data, FormatOptions) else None
        # Headers describe only the value, so a key is always read in structured mode.
        return CloudEventsDecoder(self.attributes, data, by_headers=use.part == "value", nul_replacement=replacement)
