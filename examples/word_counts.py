"""Word counts, and a histogram of how many words have 0 to 9 occurrences, 10 to 19, and so on."""

from collections import Counter

from ratchet import Accumulate, Committer, Json, Pipeline, Topic
from ratchet.participants import Batch

SETUP = "create table word_histogram (bucket bigint primary key, words bigint not null)"
"""Run this in the ledger's database first."""
BUCKET_SIZE = 10


def update_histogram(batch: Batch) -> None:
    """Move each touched word from the bucket of its old count to that of its new count."""
    changes = Counter(row["n"] // BUCKET_SIZE for row in batch.added("word_counts"))
    changes.subtract(row["n"] // BUCKET_SIZE for row in batch.removed("word_counts"))
    for bucket, change in changes.items():
        batch.execute(
            "insert into word_histogram as h values (%s, %s) "
            "on conflict (bucket) do update set words = h.words + excluded.words",
            [bucket, change],
        )
    batch.execute("delete from word_histogram where words = 0")


PIPELINE = Pipeline(
    name="word_counts",
    source=Topic("word_counts", value=Json("word string not null")),
    sinks=[Accumulate("word_counts", key="word string not null", count="n")],
    committers=[Committer(f"{__name__}:update_histogram", revisable=True)],
)
