"""The `Csv` format declaration."""

from __future__ import annotations

from ratchet.formats.csv.config import CsvConfig
from ratchet.formats.port import Decoder, Use


class Csv(CsvConfig, frozen=True):
    """Each value is CSV (RFC 4180) in UTF-8.

    Columns are matched to fields by position, or by name if `names` or `header` is set.
    """

    def decoder(self, use: Use) -> Decoder:
        from ratchet.formats.csv.decoder import CsvDecoder

        return CsvDecoder(self, self._for_decoder(self.written, use))
