"""Arrow versions of the campaign's transforms, so that faults and bad rows reach both execution paths."""

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.spec.pipeline import DEAD_LETTERS
from tests.proof.campaign.shapes import MOST, ROUTES, SENT_ROWS, plain_events, plain_routed, plain_sent

__all__ = ["events", "plain_events", "plain_routed", "plain_sent", "routed", "sent"]


def sent(records: pa.Table) -> dict[str, pa.Table]:
    living = records.filter(~pc.field("_deleted"))
    summed = living.append_column("shard", pc.bit_wise_and(living["id"], 15).cast(pa.int32()))
    return {**dict.fromkeys(SENT_ROWS, living), "sent_last": records, "sent_sums": summed}


def routed(records: pa.Table) -> dict[str, pa.Table]:
    return {"routed_rows": records.append_column("route", pc.take(ROUTES, pc.bit_wise_and(records["v"], 1)))}


def events(records: pa.Table) -> dict[str, pa.Table]:
    times = records["times"].fill_null(0).to_pylist()
    copies = [(index, n) for index, count in enumerate(times) if count <= MOST for n in range(count)]
    indexes, numbers = (pa.array([copy[part] for copy in copies], pa.int32()) for part in (0, 1))
    values = pc.add(records["v"].take(indexes), numbers)
    rows = records.select(["k", "at", "_partition", "_offset"]).take(indexes)
    rows = rows.append_column("v", values).append_column("_n", numbers)
    summed = rows.append_column("odd", pc.bit_wise_and(values, 1).cast(pa.int32()))
    return {
        "events_rows": rows,
        "events_sums": summed.filter(pc.field("v") / 3 * 3 != pc.field("v")),
        "events_last": rows,
        DEAD_LETTERS: records.filter(pc.field("times") > MOST),
    }
