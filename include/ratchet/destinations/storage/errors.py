"""Classifies errors of delta-rs and obstore, and summarizes them without secrets."""

from __future__ import annotations

import re

_STORAGE_SIGNS = "os error", "ObjectStore", "Object Store", "LocalFileSystem", "Generic S3 error"
"""Substrings that identify a failure of the disk or store, as opposed to its contents."""
_ANSI_COLOR = re.compile(r"\x1b\[[0-9;]*m")
_STATUS = re.compile(r"\b([45]\d\d) ([A-Z][A-Za-z ]+?)(?=\s*(?::|<|$))")
_CODE, _MESSAGE = re.compile(r"<Code>([^<]*)</Code>"), re.compile(r"<Message>([^<]*)</Message>")
_TRANSIENT, _PERMANENT = ("408", "429"), ("501",)
"""The 4xx statuses that are transient, and the 5xx statuses that are permanent."""
_ROLE_LOOKUP_SIGNS = "/latest/api/token", "/latest/meta-data/", "loading credentials"
"""Substrings that identify a failed lookup of the machine's role."""


def is_transient(error: Exception) -> bool:
    """Whether the storage is temporarily unavailable, as opposed to rejecting the data or the credentials."""
    status = _STATUS.search(_plain(error))
    if status is not None:
        return status[1] in _TRANSIENT or (status[1].startswith("5") and status[1] not in _PERMANENT)
    return isinstance(error, OSError) or any(sign in str(error) for sign in _STORAGE_SIGNS)


def summarize(error: Exception, private: bool) -> str:
    """Summarize an error in one line. If `private`, omit anything that could contain a value, including paths."""
    text = _plain(error)
    status = _STATUS.search(text)
    if any(sign in text for sign in _ROLE_LOOKUP_SIGNS):
        return "no access keys or role were found in the connection or on this machine"
    if status is None:
        return type(error).__name__ if private else text
    code, message = _CODE.search(text), _MESSAGE.search(text)
    parts = [f"{status[1]} {status[2]}", *([code[1]] if code else []), *([message[1]] if message else [])]
    return f"the object store returned {': '.join(parts[:2] if private else parts)}"


def _plain(error: Exception) -> str:
    # obstore appends debug output, and delta-rs draws a tree of causes.
    text = _ANSI_COLOR.sub("", str(error).partition("\nDebug source:")[0]).replace(" ↳", ":")
    return " ".join(text.split()).replace(" :", ":")
