"""The `MessagePack` format declaration."""

from __future__ import annotations

from typing import ClassVar, Literal

from ratchet.formats.port import BuiltInFormat, Decoder, Use


class MessagePack(BuiltInFormat, frozen=True):
    """Each value is one MessagePack map with string keys. Undeclared fields are ignored."""

    reads_earlier_names: ClassVar[bool] = True
    kind: Literal["messagepack"] = "messagepack"

    @property
    def one_row(self) -> bool:
        return True

    def decoder(self, use: Use) -> Decoder:
        from ratchet.formats.messagepack.decoder import MessagePackDecoder

        return MessagePackDecoder(self._for_decoder(self.written, use))
