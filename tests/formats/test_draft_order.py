"""An Upsert that `ratchet init` writes keeps the newer row, also if its order is sent as text."""

import re
import shlex

import pytest

from ratchet.errors import SettingsError
from ratchet.testing import Sandbox

from .test_drafts import init as init

UPSERT = ("--sink", "upsert", "--key", "id bigint", "--order", "v")


def records(old, new):
    return [{"id": 1, "v": old, "s": "old"}, {"id": 1, "v": new, "s": "new"}]


def surviving(spec, sent, postgres):
    with Sandbox(spec, postgres.ledger_url) as box:
        box.commit(sent[::-1])
        return [row["s"] for row in box.query("select s from t")]


@pytest.mark.parametrize(
    ("old", "new", "kind"),
    [
        ("9", "10", "decimal(38,0)"),
        ("-2.5", "-1", "decimal(38,9)"),
        ("2026-03-01T10:00:00", "2026-03-01 11:00:00", "timestamp"),
        ("2026-03-01", "2026-03-02", "string"),
        ("01ARZ3NDEKTSV4RRFFQ69G5FAV", "01BX5ZZKBKACTAV9WEVGEMMVRZ", "string"),
        ("00000027:00000758:0005", "00000027:00000a58:0001", "string"),
    ],
)
def test_newer_row_wins(init, postgres, old, new, kind):
    draft = init(records(old, new), *UPSERT)
    assert draft.types["v"] == kind
    assert surviving(draft.spec, records(old, new), postgres) == ["new"]


@pytest.mark.parametrize(
    "texts", [("28/02/2026 10:00", "01/03/2026 10:00"), ("v8", "v9"), ("1.9.0", "1.10.0"), ("0/16B3748", "0/16B3749")]
)
def test_other_text_is_refused(init, texts):
    with pytest.raises(SettingsError, match="an older row could replace a newer one"):
        init(records(*texts), *UPSERT)


def test_declared_string_is_refused_with_the_right_columns(init, postgres):
    sent = records("9", "10")
    with pytest.raises(SettingsError) as refusal:
        init(sent, *UPSERT, "--columns", "id bigint, v string, s string")
    advice = shlex.split(re.search(r"Pass (.*)\.$", str(refusal.value))[1])
    assert surviving(init(sent, *UPSERT, *advice).spec, sent, postgres) == ["new"]
