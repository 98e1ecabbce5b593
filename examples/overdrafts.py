"""Account balances, and a table of the payments that left an account below zero.

A replay would change the balance before every later payment, so the committer is not revisable. Producers must send
all payments of an account to the same partition.
"""

from ratchet import Accumulate, Append, Committer, Json, Pipeline, Topic
from ratchet.participants import Batch

SETUP = "create table overdrafts (account text, amount numeric, balance numeric, txid bigint)"
"""Run this in the ledger's database first."""
COLUMNS = "account string not null, amount decimal(18,2) not null"


def record_overdrafts(batch: Batch) -> None:
    """Compute each payment's running balance, starting from the account's balance before this batch."""
    batch.execute(
        f"""
        insert into overdrafts
        select account, amount, balance, %s from (
            select account, amount, coalesce(amount_sum, 0) + sum(amount) over history as balance
            from {batch.rows("account_payments")} payments left join {batch.removed("account_balances")} using (account)
            window history as (partition by account order by _partition, _offset, _n)
        ) running
        where amount < 0 and balance < 0
        """,  # noqa: S608
        [batch.txid],
    )


PIPELINE = Pipeline(
    name="overdrafts",
    source=Topic("overdrafts", value=Json(COLUMNS)),
    sinks=[
        Append("account_payments", columns=COLUMNS),
        Accumulate("account_balances", key="account string not null", sum="amount decimal(18,2)"),
    ],
    committers=[Committer(f"{__name__}:record_overdrafts")],
)
