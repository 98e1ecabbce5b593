"""A sandbox that delivers to tables in a second database, and ways to interleave work with `attach`."""

from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import pytest

from ratchet import Accumulate, Append, First, Table, Upsert
from ratchet.ledger import gaps
from ratchet.operate.verification.destinations import tally
from ratchet.values.endpoint import Endpoint

from ..retention.sandbox import OperatedSandbox, spec_of

COPY = Table("copied", database="warehouse")
KEY, VALUE = "id bigint not null", "n bigint"


class Killed(BaseException):
    """Stands for the death of the command's process."""


def pipeline(kind, to=COPY, **options):
    sinks = {
        "append": lambda: [Append("sink", columns=f"{KEY}, {VALUE}", to=to, keep=options.pop("keep", None))],
        "direct": lambda: [Append("sink", columns=f"{KEY}, {VALUE}", into=to)],
        "first": lambda: [First("sink", key=KEY, columns=VALUE, to=to)],
        "upsert": lambda: [Upsert("sink", key=KEY, columns=VALUE, order="n", to=to)],
        "totals": lambda: [
            First("parent", key=KEY, columns=VALUE),
            Accumulate("sink", of="parent", key=KEY, sum=VALUE, to=to),
        ],
    }[kind]()
    return spec_of(*sinks, columns=f"{KEY}, {VALUE}", **options)


def rows(*ids, n=10):
    return [{"id": each, "n": n} for each in ids]


class Warehouse(OperatedSandbox):
    def copied(self):
        """Return the id and value of each row in the destination."""
        return [row[:2] for row in self.elsewhere.ask("select * from copied order by 1, 2")]

    def gaps(self):
        """Return the cause, the txids and whether it is accepted, for each gap of a destination."""
        with self.ledger.begin() as conn:
            stored = gaps.of_pipelines(conn, [self.spec.name])
        return [(gap.cause, list(gap.txids), bool(gap.accepted)) for gap in stored if gap.destination]

    def comparison(self):
        (check,) = tally(self.ledger, self.spec, self._open, contents=True)
        return check


@pytest.fixture
def warehouse(postgres, elsewhere):
    def opened(spec):
        box = Warehouse(spec, postgres.ledger_url, deliver=True, endpoints={"warehouse": Endpoint(elsewhere.url)})
        box.elsewhere = elsewhere
        return stack.enter_context(box)

    with ExitStack() as stack:
        yield opened


@contextmanager
def around(client, method="restart", before=lambda: None, after=lambda: None):
    """Run functions before and after the first call of a client's method, and yield the list of all calls."""
    original, calls = getattr(client, method), []

    def wrapped(*arguments):
        calls.append(arguments)
        if len(calls) > 1:
            return original(*arguments)
        before()
        result = original(*arguments)
        after()
        return result

    with patch.object(client, method, wrapped):
        yield calls


def kill():
    raise Killed
