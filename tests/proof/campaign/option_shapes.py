"""The transforms of the pipelines `mirror` and `payments`, each with its equivalent in plain Python."""

import pyarrow as pa
import pyarrow.compute as pc

from tests.proof.campaign.shapes import _bigint, _row, plain_accounts, plain_orders
from tests.proof.witness.plain import GIVEN_UP, Made


def log(records: pa.Table) -> dict[str, pa.Table]:
    return {"mirror_rows": records}


def plain_log(key: bytes | None, value: bytes | None) -> Made:
    rows = plain_orders(key, value).get("orders_rows")
    return {"mirror_rows": rows} if rows else GIVEN_UP


def balances(records: pa.Table) -> dict[str, pa.Table]:
    return {"mirror_last": records}


def plain_balances(key: bytes | None, value: bytes | None) -> Made:
    rows = plain_accounts(key, value).get("accounts_last")
    return {"mirror_last": rows} if rows else GIVEN_UP


def debts(records: pa.Table) -> dict[str, pa.Table]:
    return balances(records.drop_columns("balance").append_column("balance", pc.negate(records["balance"])))


def plain_debts(key: bytes | None, value: bytes | None) -> Made:
    result = plain_balances(key, value)
    for row in result.get("mirror_last", ()):
        row["balance"] = row.get("balance") and -row["balance"]
    return result


def payments(records: pa.Table) -> dict[str, pa.Table]:
    rows = records.append_column("minute", pc.divide(records["paid_at"].cast(pa.int64()), 60_000_000))
    return {"payments_rows": rows, "payments_first": rows}


def plain_payments(_: bytes | None, value: bytes | None) -> Made:
    row = _row(value, id=_bigint, cents=_bigint, paid_at=_bigint)
    if row is None or row["paid_at"] is None:
        return GIVEN_UP
    return dict.fromkeys(("payments_rows", "payments_first"), [row | {"minute": row["paid_at"] // 60_000}])
