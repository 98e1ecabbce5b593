"""The ledger's tables, in schema `ratchet`; `ratchet/ledger/migrations` creates what is declared here."""

from datetime import datetime

from sqlalchemy import (
    BigInteger,
    Boolean,
    CheckConstraint,
    Column,
    DateTime,
    ForeignKeyConstraint,
    Identity,
    Index,
    Integer,
    Interval,
    LargeBinary,
    MetaData,
    Numeric,
    SmallInteger,
    Table,
    Text,
    UniqueConstraint,
    func,
    text,
)
from sqlalchemy.dialects.postgresql import ARRAY, INT8MULTIRANGE, JSON, JSONB, TSTZMULTIRANGE

SCHEMA = "ratchet"
STAGE_SCHEMA = "ratchet_stage"
DELTA_SCHEMA = "ratchet_delta"

metadata = MetaData(schema=SCHEMA)

_PERIODS = "the times of the records to process: null for all, and empty for an erasure"


def _now(name: str) -> Column[datetime]:
    return Column(name, DateTime(timezone=True), server_default=func.clock_timestamp(), nullable=False)


def _time(name: str) -> Column[datetime]:
    return Column(name, DateTime(timezone=True))


def _upto(name: str, comment: str) -> Column[int]:
    return Column(name, BigInteger, nullable=False, server_default="0", comment=comment)


pipelines = Table(
    "pipelines",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("topics", JSONB, nullable=False, comment="[{topic, id, left}] by number: those of `topics` of this source"),
    Column("source", SmallInteger, nullable=False, server_default="1", comment="the source that new plans are of"),
    Column("last_txid", BigInteger, nullable=False, server_default="0"),
    _upto("compacted", "up to this txid deltas are a base, and nothing can be revised"),
    _upto("merged", "up to this txid the base is merged"),
    _upto("pruned", "up to this txid transactions have no rows here any more, or are about to lose them"),
    _now("created_at"),
    Column("maintained_at", DateTime(timezone=True), comment="when the maintenance was here last"),
    Column("due", JSONB, comment="{partition: up to where a schedule or a person has asked for its records}"),
    Column("step", BigInteger, nullable=False, server_default="0", comment="the last that destinations have to get"),
    Column("paused_behind", BigInteger, comment="beyond this txid nothing is begun or committed, until it is lifted"),
    Column("paused_by", Text),
    Column("paused_why", Text),
    _time("paused_at"),
    Column("cutoff", JSONB(none_as_null=True), comment="the cutoff of new transactions"),
    Column("key_exemption", JSONB(none_as_null=True), comment="null once the upgrade is complete"),
    Column(
        "sinks",
        JSONB,
        nullable=False,
        server_default="{}",
        comment="{sink: null while commits write it, otherwise the txid ranges that it has or that its gaps cover}",
    ),
    Column("compacted_tables", ARRAY(Text), comment="the sinks that `compacted` applies to; null for all"),
    Column(
        "upgrade_pending",
        Boolean,
        nullable=False,
        server_default="false",
        comment="the pipeline does not run until `ratchet migrate` has checked its spec",
    ),
    Column(
        "field_history",
        JSONB(none_as_null=True),
        comment="by topic, counts of the declared fields in the latest records, and digests of the unread ones",
    ),
    CheckConstraint("num_nulls(paused_behind, paused_by, paused_why, paused_at) in (0, 4)", name="a_pause_is_whole"),
    CheckConstraint(
        "0 <= pruned and pruned <= merged and merged <= compacted and compacted <= last_txid", name="base_within_line"
    ),
    comment="one row a pipeline; its row lock is the commit lock",
)

heads = Table(
    "heads",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, nullable=False, server_default="0", comment="highest committed or voided txid"),
    ForeignKeyConstraint(["pipeline"], ["ratchet.pipelines.pipeline"], name="heads_pipeline"),
    comment="what readers may see: rows of transactions up to the head; a trigger lets it move by one at a time",
)

sources = Table(
    "sources",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("source", SmallInteger, primary_key=True, comment="rows carry it as _source"),
    Column("cause", Text, nullable=False, comment="why it begins: first, cut, made_again or repartitioned"),
    Column("partitions", Integer, nullable=False, comment="among how many the keys of its records are divided"),
    Column("first_txid", BigInteger, comment="its first transaction; null while the source before is still planned"),
    Column(
        "begun", JSONB, comment="of the first one: {rule, starts, logs, told}, where the line began and by which rule"
    ),
    Column("looks", JSONB, comment="of a compacted topic: [{at, kept, stable}], by which lost tombstones are told"),
    Column("topic_partitions", JSONB, comment="with routes: {topic number: partition count}"),
    ForeignKeyConstraint(["pipeline"], ["ratchet.pipelines.pipeline"], name="sources_pipeline"),
    comment="the logs whose records a pipeline has taken, numbered from 1: its topics, and what they became where a "
    "person accepted that one was cut or made again, or that its keys have gone to other partitions",
)

topics = Table(
    "topics",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("source", SmallInteger, primary_key=True),
    Column(
        "number",
        SmallInteger,
        primary_key=True,
        autoincrement=False,
        comment="a partition of the line is number * 1000000 + the partition in Kafka",
    ),
    Column("topic", Text, nullable=False),
    Column("topic_id", Text, nullable=False, comment="Kafka's id of it in this source"),
    Column("joined_txid", BigInteger, comment="the transaction that it joined before; null if since the source began"),
    Column("begun", JSONB, comment="of one that joined: {rule, starts, logs}, where it began and by which rule"),
    ForeignKeyConstraint(
        ["pipeline", "source"], ["ratchet.sources.pipeline", "ratchet.sources.source"], name="topics_source"
    ),
    UniqueConstraint("pipeline", "source", "topic", name="a_topic_has_one_number"),
    comment="the topics of each source; a topic keeps its number in all of them",
)

leader_epochs = Table(
    "leader_epochs",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("source", SmallInteger, primary_key=True),
    Column("partition", Integer, primary_key=True, comment="of the line, as in `topics`"),
    Column("leader_epoch", Integer, primary_key=True, comment="Kafka's number of a partition's leader"),
    Column("from_offset", BigInteger, nullable=False, comment="the first offset of it"),
    ForeignKeyConstraint(
        ["pipeline", "source"], ["ratchet.sources.pipeline", "ratchet.sources.source"], name="leader_epochs_source"
    ),
    comment="which leaders took the records of a log, by which one that was cut is told from one that was not",
)

transactions = Table(
    "transactions",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("revision", Integer, primary_key=True, server_default="0"),
    Column("epoch", Integer, nullable=False),
    Column("state", Text, nullable=False),
    Column("claim", Integer, nullable=False, comment="number of the latest claim"),
    Column("claim_ended", Boolean, nullable=False, server_default="false"),
    Column("dag_id", Text, nullable=False, comment="the run that holds the latest claim"),
    Column("run_id", Text, nullable=False),
    Column("clear_number", Integer, nullable=False),
    Column("lease_until", DateTime(timezone=True), nullable=False),
    Column("deadline", DateTime(timezone=True), comment="when this epoch is aborted if it is still OPEN"),
    Column("code_hash", Text, nullable=False, comment="code and spec that this epoch's votes must come from"),
    Column("asked_code", Text, comment="of a revision that waited: the code of the process that asked for it"),
    Column("releases", Text, comment="of a release: the text that errors of its dead letters contain, empty for all"),
    Column("records", BigInteger, comment="records read, once prepared"),
    Column("verdict", JSONB, comment="what the gates said of this epoch, once prepared: {gate: numbers}"),
    Column("applied", JSONB, comment="what the commit applied: {sink: {rows, fingerprint}}"),
    Column("failures", Integer, nullable=False, server_default="0", comment="claims that ended with nothing done"),
    Column("halted_at", DateTime(timezone=True), comment="since when it is tried no more, until a person decides"),
    Column("txn_time", DateTime(timezone=True), nullable=False, comment="fixed when the txid is allocated"),
    _now("opened_at"),
    _time("prepared_at"),
    _time("committed_at"),
    Column("reason", Text, comment="why it was aborted or voided"),
    Column(
        "tombstones_since",
        DateTime(timezone=True),
        comment="of a compacted topic: since when tombstones of its records may have been cleaned",
    ),
    Column("tombstones_kept", Interval, comment="how long Kafka keeps them from then on"),
    Column(
        "decoder_version",
        Integer,
        nullable=False,
        server_default="1",
        comment="the version of ratchet's decoders when this epoch began",
    ),
    Column("decoder_accepted", Integer, nullable=False, server_default="1", comment="no longer used"),
    Column(
        "row_limits",
        JSONB(none_as_null=True),
        comment="the limits that this epoch's rows are checked against before the vote",
    ),
    Column("cutoff", JSONB(none_as_null=True), comment="{column, time}: earlier records are late"),
    Column(
        "accept_loss",
        Boolean,
        nullable=False,
        server_default="false",
        comment="the replay may lose values that were loaded before",
    ),
    Column("imports_hash", Text, comment="a hash of the project modules that the code imports"),
    Column(
        "fills_gaps", Boolean, nullable=False, server_default="false", comment="the replay also fills accepted gaps"
    ),
    Column("periods", TSTZMULTIRANGE, comment=_PERIODS),
    Column("owners", ARRAY(Integer), comment="with periods, the revisions whose results remain"),
    CheckConstraint("num_nulls(tombstones_since, tombstones_kept) in (0, 2)", name="tombstones_have_a_term"),
    ForeignKeyConstraint(["pipeline"], ["ratchet.pipelines.pipeline"], name="transactions_pipeline"),
    CheckConstraint("txid >= 1 and epoch >= 1 and claim >= 1 and revision >= 0", name="numbers_from_one"),
    UniqueConstraint("pipeline", "txid", "epoch", name="epochs_run_on_across_revisions"),
    Index(
        "transactions_unfinished",
        "pipeline",
        "revision",
        "txid",
        postgresql_where="state in ('OPEN', 'PREPARED', 'ABORTED')",
    ),
    Index("transactions_asked_for", "pipeline", "txid", postgresql_where="asked_code is not null"),
)

code_versions = Table(
    "code_versions",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("code_hash", Text, primary_key=True),
    Column("routes", JSON, nullable=False, comment="{topic: {value, key, sinks}}; the topic is empty without routes"),
    Column("imports_hash", Text, comment="no longer used"),
    comment="how each code version decodes and routes records",
)

runs = Table(
    "runs",
    metadata,
    Column("dag_id", Text, primary_key=True),
    Column("run_id", Text, primary_key=True),
    Column("clear_number", Integer, primary_key=True),
    Column("pipeline", Text, nullable=False),
    Column("txid", BigInteger, nullable=False),
    Column("revision", Integer, nullable=False, server_default="0"),
    Column("epoch", Integer, nullable=False),
    Column("claim", Integer, nullable=False),
    _now("began_at"),
    _time("ended_at"),
    Column("outcome", Text),
    Index("runs_of_transactions", "pipeline", "txid"),
    comment="which run worked on what, so that a late task finds its own claim",
)

ranges = Table(
    "ranges",
    metadata,
    Column("pipeline", Text, nullable=False),
    Column("txid", BigInteger, nullable=False, comment="0 is where a partition starts"),
    Column("source", SmallInteger, nullable=False),
    Column("partition", Integer, nullable=False),
    Column("from_offset", BigInteger, comment="null only where a partition starts"),
    Column("until_offset", BigInteger, nullable=False),
    UniqueConstraint("pipeline", "txid", "source", "partition", name="one_range_a_partition"),
    UniqueConstraint("pipeline", "source", "partition", "until_offset", name="ranges_end_once"),
    # With the offset in front: of two indexes that begin alike PostgreSQL may take either while it has no statistics,
    # as after a restore, and would look for each new range's predecessor among all ranges of its partition.
    UniqueConstraint("from_offset", "pipeline", "source", "partition", name="ranges_start_once"),
    ForeignKeyConstraint(
        ["pipeline", "source", "partition", "from_offset"],
        [f"ratchet.ranges.{c}" for c in ("pipeline", "source", "partition", "until_offset")],
        name="ranges_tile",
        # A prune takes ranges away and lets their partition start where they end, both before this is looked at.
        deferrable=True,
        initially="IMMEDIATE",
    ),
    ForeignKeyConstraint(
        ["pipeline", "source"], ["ratchet.sources.pipeline", "ratchet.sources.source"], name="ranges_source"
    ),
    CheckConstraint("from_offset < until_offset", name="ranges_are_half_open"),
    CheckConstraint("(txid = 0) = (from_offset is null)", name="first_seen_has_no_start"),
    Index("first_seen_once", "pipeline", "source", "partition", unique=True, postgresql_where="txid = 0"),
    comment="each range starts where exactly one other ends: no gap, no overlap",
)

slices = Table(
    "slices",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("epoch", Integer, primary_key=True),
    Column("slice", Integer, primary_key=True),
    Column("ranges", JSONB, nullable=False, comment="[[partition, from_offset, until_offset], ...]"),
    Column("try_number", Integer, nullable=False, server_default="0", comment="the latest try"),
    Column("nonce", BigInteger, nullable=False, server_default="0", comment="the random number of the latest try"),
    _time("tried_at"),
    _time("voted_at"),
    Column("records", BigInteger),
    Column("dead_letters", BigInteger),
    Column("sinks", JSONB, comment="{sink: {writers: [number], rows, checksum}}"),
    Column("reached", JSONB, comment="{partition: position}"),
    Column("seconds", JSONB, comment="{step: seconds}"),
    Column("absent", JSONB, comment="[[column, field, [like names]]] that no message had; null if none was good"),
    Column("cut", BigInteger, comment="moments that lost digits beyond microseconds"),
    Column("application_id", Text),
    Column("cores", Integer, comment="Spark's default parallelism; null if the job did not ask"),
    Column("earliest", DateTime(timezone=True), comment="the earliest Kafka timestamp of its records"),
    Column("latest", DateTime(timezone=True), comment="the latest Kafka timestamp of its records"),
    Column("drift", JSONB(none_as_null=True), comment="The undeclared fields in a sample of the records"),
    Column("kept", JSONB(none_as_null=True), comment="{writers, records, bytes, checksum} of the records it kept"),
    Column("event_times", JSONB(none_as_null=True), comment="{column, definition, spans} of its records"),
    Column("sightings", JSONB(none_as_null=True), comment="its commit moves them to the table sightings"),
    Column(
        "field_history",
        JSONB(none_as_null=True),
        comment="a sample of the fields of its records, which the commit adds to the counts; null once committed",
    ),
    Column("selected", Text, comment="with periods, the encoded positions of the processed records"),
    CheckConstraint("(voted_at is null) = (sinks is null)", name="a_vote_has_its_sinks"),
    comment="the cut of an epoch into jobs, and their votes",
)

stages = Table(
    "stages",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("epoch", Integer, primary_key=True),
    Column("sink", Text, primary_key=True),
    Column("relation", Text, nullable=False, unique=True, comment="its exact name in schema ratchet_stage"),
    comment="every staged table there is; a row goes with its table",
)

writers = Table(
    "writers",
    metadata,
    Column(
        "writer", BigInteger, primary_key=True, autoincrement=False, comment="a random number; rows carry it as _writer"
    ),
    Column("pipeline", Text, nullable=False),
    Column("txid", BigInteger, nullable=False),
    Column("revision", Integer, nullable=False),
    Column("epoch", Integer, nullable=False),
    Column("slice", Integer, nullable=False),
    Column("try_number", Integer, nullable=False),
    Column("nonce", BigInteger, nullable=False),
    Column("task_partition", Integer, nullable=False),
    Column("task_attempt", BigInteger, nullable=False),
    Column("sink", Text, nullable=False),
    Column("schema", Text, nullable=False),
    Column("relation", Text, nullable=False, comment="the exact name of the table that has the rows"),
    Column("rows", BigInteger, nullable=False, server_default="0"),
    Column("spans", JSONB, comment="{partition: [first, last offset]}; null where positions do not ascend"),
    Column("positions", LargeBinary, comment="of a direct write, its offset runs as a Parquet file"),
    Index("writers_of_transactions", "pipeline", "txid", "revision"),
    comment="attempts of Spark tasks whose rows are there, one a sink, of transactions that are not committed",
)

chunks = Table(
    "chunks",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("writer", BigInteger, primary_key=True),
    Column("number", Integer, primary_key=True),
    Column("sink", Text, nullable=False),
    Column("txid", BigInteger, nullable=False),
    Column("epoch", Integer, nullable=False),
    Column("partition", Integer, nullable=False, comment="the source partition of its rows"),
    Column("first_offset", BigInteger, nullable=False),
    Column("last_offset", BigInteger, nullable=False),
    Column("rows", Integer, nullable=False),
    Column("checksum", BigInteger, nullable=False, comment="the CRC-32C of data"),
    Column("data", LargeBinary, nullable=False),
    comment="encoded rows of direct Kafka sinks, kept until they are published",
)

row_chunks = Table(
    "row_chunks",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("writer", BigInteger, primary_key=True),
    Column("number", Integer, primary_key=True),
    Column("sink", Text, nullable=False),
    Column("revision", Integer, nullable=False),
    Column("ranges", JSONB, nullable=False, comment="the ranges of its slice"),
    Column("measures", ARRAY(Text), comment="the columns of an Accumulate that its rows contribute to"),
    Column("rows", Integer, nullable=False),
    Column("checksum", BigInteger, nullable=False, comment="the CRC-32 of data"),
    Column("data", LargeBinary, nullable=False, comment="a Parquet file"),
    comment="the rows of single records that the deltas of keyed sinks do not show",
)

kept_manifests = Table(
    "kept_manifests",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("writers", ARRAY(BigInteger), nullable=False, comment="the writers whose chunks hold the records"),
    Column("records", BigInteger, nullable=False),
    Column("bytes", BigInteger, nullable=False, comment="the compressed size"),
    Column("checksum", BigInteger, nullable=False, comment="covers the chunks' positions and checksums"),
    _now("kept_at"),
    comment="the transactions that are read from kept records instead of Kafka",
)

kept_chunks = Table(
    "kept_chunks",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("partition", Integer, primary_key=True),
    Column("first_offset", BigInteger, primary_key=True),
    Column("writer", BigInteger, primary_key=True),
    Column("last_offset", BigInteger, nullable=False),
    Column("records", Integer, nullable=False),
    Column("checksum", BigInteger, nullable=False, comment="the CRC-32 of data"),
    Column("data", LargeBinary, nullable=False),
    comment="compressed input records",
)

sightings = Table(
    "sightings",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("sink", Text, primary_key=True),
    Column("signs", JSONB, nullable=False, comment="[[kind, detail, [[partition, first, last]]]]"),
    Column("is_complete", Boolean, nullable=False, comment="false if the sink was loaded before this record began"),
    comment="where a mirror's topic had snapshots, truncations and each schema; never pruned",
)

kept_copies = Table(
    "kept_copies",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("settings", Text, nullable=False, comment="the parts of the spec that decide what is copied"),
    Column("examined", BigInteger, nullable=False, comment="nothing is left to copy up to this txid"),
    Column("partial", JSONB(none_as_null=True), comment="the transaction that is partly copied"),
    Column("skipped", JSONB, nullable=False, comment="{reason: txid ranges}"),
    Column("error", Text, comment="why the last attempt failed"),
    comment="the progress of copying committed records from Kafka",
)

kept_schemas = Table(
    "kept_schemas",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("digest", LargeBinary, primary_key=True, comment="the SHA-256 of definition"),
    Column("definition", Text, nullable=False, comment="the schema and its references, as JSON"),
    comment="the registry schemas of kept records",
)

kept_schema_ids = Table(
    "kept_schema_ids",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("epoch", Integer, primary_key=True),
    Column("schema_id", Text, primary_key=True, comment="CONNECTION/SUBJECT/ID"),
    Column("revision", Integer, nullable=False),
    Column("digest", LargeBinary),
    Column("error", Text, comment="a JSON string, if the registry did not know the id"),
    ForeignKeyConstraint(
        ["pipeline", "txid", "revision"],
        ["ratchet.transactions.pipeline", "ratchet.transactions.txid", "ratchet.transactions.revision"],
        name="kept_schema_ids_transaction",
        ondelete="CASCADE",
    ),
    ForeignKeyConstraint(
        ["pipeline", "digest"],
        ["ratchet.kept_schemas.pipeline", "ratchet.kept_schemas.digest"],
        name="kept_schema_ids_schema",
    ),
    comment="the schema that each id meant when a transaction's records were kept",
)

events = Table(
    "events",
    metadata,
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("pipeline", Text, nullable=False),
    Column("txid", BigInteger, nullable=False),
    Column("revision", Integer, nullable=False, server_default="0"),
    Column("seq", Integer, nullable=False, comment="1, 2, 3 within its transaction's revision"),
    _now("at"),
    Column("who", Text, nullable=False),
    Column("move", Text, nullable=False),
    Column("epoch", Integer, nullable=False),
    Column("detail", JSONB, nullable=False),
    Column("previous_hash", Text, nullable=False),
    Column("hash", Text, nullable=False),
    UniqueConstraint("pipeline", "txid", "revision", "seq", name="history_is_a_line"),
    Index("events_of_commits", "pipeline", "id", postgresql_where="move = 'COMMITTED'"),
    comment="append-only history; each row hashes the one before it",
)

losses = Table(
    "losses",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("source", SmallInteger, primary_key=True),
    Column("partition", Integer, primary_key=True),
    Column("from_offset", BigInteger, primary_key=True),
    Column("until_offset", BigInteger, nullable=False),
    Column("who", Text, nullable=False),
    Column("reason", Text, nullable=False),
    _now("at"),
    CheckConstraint("from_offset < until_offset", name="losses_are_half_open"),
    comment="planned offsets that a person took out of a plan: Kafka has lost them, or the next source takes them",
)

dead_letter_deltas = Table(
    "dead_letters",
    metadata,
    Column("_txid", BigInteger, nullable=False),
    Column("_writer", BigInteger, nullable=False),
    Column("_offset", BigInteger, nullable=False),
    Column("_partition", Integer, nullable=False),
    Column("_source", SmallInteger, nullable=False),
    Column("_pipeline", Text, nullable=False),
    Column("timestamp", DateTime(timezone=True)),
    Column("error", Text, nullable=False),
    Column("key", LargeBinary),
    Column("value", LargeBinary),
    Column(
        "headers",
        Text,
        comment="[{key, value as base64}] as JSON, the very text that was voted for; a key with U+0000 is key_base64",
    ),
    Index("dead_letters_seen", "_pipeline", "_txid"),
    Index("dead_letters_writer", "_writer"),
    schema=DELTA_SCHEMA,
    comment="dead letters as they were written, also those above the head; readers have the view ratchet.dead_letters",
)

dead_letters = Table(
    "dead_letters",
    MetaData(schema=SCHEMA),
    Column("pipeline", Text),
    Column("topic_id", Text),
    Column("partition", Integer),
    Column("offset", BigInteger),
    Column("topic", Text),
    Column("timestamp", DateTime(timezone=True)),
    Column("txid", BigInteger),
    Column("error", Text),
    Column("key", LargeBinary),
    Column("value", LargeBinary),
    Column("headers", JSON),
    Column("topic_number", Integer),
)
"""The view that readers have of dead letters: those up to their pipeline's head."""

acknowledgements = Table(
    "acknowledgements",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("partition", Integer, primary_key=True, comment="the number across all of the pipeline's topics"),
    Column("offset", BigInteger, primary_key=True),
    comment="the records whose dead letters an operator has reviewed",
)

targets = Table(
    "targets",
    metadata,
    Column("schema", Text, primary_key=True),
    Column("name", Text, primary_key=True),
    Column("pipeline", Text, nullable=False),
    Column(
        "fold",
        JSONB,
        nullable=False,
        comment="what its deltas mean: kind, key, order, measures; [[old, new]] of columns that were renamed",
    ),
    Column(
        "changes",
        JSONB,
        comment="null unless its deltas have unchanged values or a truncation; the txid and offset of the last one",
    ),
    comment="whose the table of a sink is: of two lines in one table the same txid would mean two things",
)

steps = Table(
    "steps",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("step", BigInteger, primary_key=True, comment="1, 2, 3 within its pipeline"),
    Column("token", BigInteger, nullable=False, comment="a random number, which no other step has"),
    Column("txid", BigInteger, nullable=False),
    Column("revision", Integer, nullable=False),
    _now("at"),
    Column("erased_from", ARRAY(Text), comment="the sinks of an erasure by key, whose step has a negative revision"),
    ForeignKeyConstraint(["pipeline"], ["ratchet.pipelines.pipeline"], name="steps_pipeline"),
    UniqueConstraint("pipeline", "txid", "revision", name="steps_are_decided_once"),
    comment="commits of a pipeline with destinations, in the order in which these get them",
)

destinations = Table(
    "destinations",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("destination", Text, primary_key=True, comment="its address"),
    Column("sink", Text, nullable=False, comment="whose rows it gets"),
    Column("can_revise", Boolean, nullable=False, comment="whether rows that it has can give way to others"),
    Column("step", BigInteger, nullable=False, comment="up to which it has what was decided, as far as is known here"),
    Column("token", BigInteger, nullable=False, comment="that of the step, or of its start"),
    Column("started", Boolean, nullable=False, server_default="false", comment="whether it has its first mark"),
    Column(
        "since", BigInteger, nullable=False, comment="transactions beyond this one have come to it by their own steps"
    ),
    _now("reached_at"),
    _time("detached_at"),
    Column("detached_by", Text),
    Column("detached_why", Text),
    Column("limits", JSONB(none_as_null=True), comment="the limits that the destination last reported"),
    Column("refusal", JSONB(none_as_null=True), comment="why it refuses the next delivery; null once that succeeds"),
    Column("skips", JSONB, nullable=False, server_default="[]", comment="rows excluded from its deliveries"),
    Column(
        "direct",
        Boolean,
        nullable=False,
        server_default="false",
        comment="whether it has the only copy of the sink's rows",
    ),
    Column("publishing", BigInteger, comment="the last step whose publication may have begun"),
    Column("cleanup_error", Text, comment="why obsolete staged data could not be removed"),
    Column("gap_step", BigInteger, comment="no longer updated; see ratchet.gaps"),
    Column("restart", JSONB(none_as_null=True), comment="the commit marker that an unfinished attach writes"),
    Column("lags_until", DateTime(timezone=True), comment="until then, commits do not wait for its delivery"),
    CheckConstraint("num_nulls(detached_at, detached_by, detached_why) in (0, 3)", name="a_detachment_is_whole"),
    comment="places outside of this database that get the rows of a sink; a detached one gets nothing",
)

replays = Table(
    "replays",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, nullable=False),
    Column("id", BigInteger, Identity(always=True), primary_key=True, comment="the lowest waits the longest"),
    Column("who", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("code_hash", Text, nullable=False, comment="the code of the process that asked"),
    Column("releases", Text, comment="of a release: the text that errors of its dead letters contain, empty for all"),
    Column("given_up", Text, comment="why it cannot be begun any more; null while it waits"),
    _now("at"),
    Column("late", Boolean, nullable=False, server_default="false", comment="admits late records"),
    Column(
        "accept_loss",
        Boolean,
        nullable=False,
        server_default="false",
        comment="the replay may lose values that were loaded before",
    ),
    Column(
        "fills_gaps", Boolean, nullable=False, server_default="false", comment="the replay also fills accepted gaps"
    ),
    Column("periods", TSTZMULTIRANGE, comment=_PERIODS),
    ForeignKeyConstraint(["pipeline"], ["ratchet.pipelines.pipeline"], name="replays_pipeline"),
    Index(
        "replays_one_of_each_kind",
        "pipeline",
        "txid",
        text("(releases is null)"),
        text("coalesce(isempty(periods), false)"),
        unique=True,
    ),
    comment="revisions that are asked for and not begun; one at a time is worked on",
)

time_ranges = Table(
    "time_ranges",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("earliest", DateTime(timezone=True), comment="null if the transaction has no records"),
    Column("latest", DateTime(timezone=True)),
    comment="the range of each transaction's Kafka timestamps; no row if it is unknown",
)

event_ranges = Table(
    "event_ranges",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True, comment="0 stands for all pruned transactions"),
    Column("time_column", Text, primary_key=True),
    Column("definition", Text, primary_key=True, comment="a hash of the column's declaration"),
    Column("times", TSTZMULTIRANGE, nullable=False),
    Column("coverage", Text, nullable=False, comment="complete, partial, or lost if the records are gone"),
    Column("revision", Integer, comment="the last load or replay that recorded these times"),
    comment="the event times of each transaction's records",
)

requests = Table(
    "requests",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("run_id", Text, primary_key=True),
    Column("clear_number", Integer, primary_key=True),
    Column("kind", Text, nullable=False, comment="backfill, dates, clear, queue, load or target"),
    Column("code_hash", Text, nullable=False),
    Column("since", DateTime(timezone=True), comment="results that began earlier do not satisfy the request"),
    Column("head", BigInteger, nullable=False, comment="the pipeline's head when the request was made"),
    Column("txids", ARRAY(BigInteger), nullable=False, comment="the transactions to bring up to date"),
    Column("period_start", DateTime(timezone=True)),
    Column("period_end", DateTime(timezone=True)),
    Column("unplanned", JSONB(none_as_null=True), comment="{partition: offset} to load up to; null once planned"),
    Column("until_txid", BigInteger, nullable=False, comment="the txid that the head must reach"),
    Column("notes", ARRAY(Text), nullable=False),
    Column("failure", Text, comment="why the request cannot succeed"),
    Column("serial", Boolean, nullable=False, comment="whether one task processes all of it"),
    Column("attempt", Integer, nullable=False, comment="the latest try of that task, which fences earlier ones"),
    Column("ended_at", DateTime(timezone=True)),
    Column("periods", TSTZMULTIRANGE, comment="all dates of the run's Backfill"),
    comment="the replays and loads that a DAG run must finish before it succeeds",
)

announcements = Table(
    "announcements",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("txid", BigInteger, comment="null for a migration or an erasure from a sink"),
    Column("revision", Integer),
    Column("step", BigInteger, nullable=False, comment="the sequence number that destinations must have first"),
    Column("dates", JSONB, nullable=False, comment="{sink: its changed dates, or null if they are unknown}"),
    _now("at"),
    Column("sent_by", Text, comment="the run that last put it into an asset event"),
    _time("sent_at"),
    Column("confirmed", Boolean, nullable=False, server_default="false", comment="Airflow has stored that event"),
    Index("announcements_by_age", "pipeline", "confirmed", "at"),
    comment="recent changes of the sinks, which asset events announce",
)

periods = Table(
    "periods",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("time_column", Text, comment="null if the spec no longer closes periods"),
    Column("closed_until", DateTime(timezone=True), comment="the periods before this time are closed"),
    Column("closing_until", DateTime(timezone=True), comment="the end of the periods that close next"),
    Column("source", SmallInteger, comment="the source generation of offsets"),
    Column("offsets", JSONB(none_as_null=True), comment="[[topic, partition, offset]] that must be planned first"),
    Column("after_txid", BigInteger, comment="the transaction that must be delivered first"),
    _upto("announced", "the last event sent to Airflow"),
    _now("checked_at"),
    Column("every", Text, nullable=False, server_default="day", comment="day, week, month or a number of minutes"),
    Column("timezone", Text, nullable=False, server_default="UTC"),
    Column("earliest", DateTime(timezone=True), comment="no closed period has earlier records; null if unknown"),
    Column("due_at", DateTime(timezone=True), comment="when the next closing is due"),
    comment="the progress of each pipeline that closes periods",
)

period_events = Table(
    "period_events",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("kind", Text, nullable=False, comment="close, replay, release, erase, migrate or reopen"),
    Column("from_time", DateTime(timezone=True), comment="null if there is no lower bound"),
    Column("until_time", DateTime(timezone=True), nullable=False),
    Column("txid", BigInteger),
    Column("incomplete", ARRAY(BigInteger), nullable=False, comment="transactions with skipped or lost records"),
    _now("at"),
    comment="closings and restatements of periods",
)

gaps = Table(
    "gaps",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("cause", Text, nullable=False),
    Column("sink", Text, comment="null if every sink has the gap"),
    Column("destination", Text, comment="null if the sink itself has the gap"),
    Column("txids", INT8MULTIRANGE, nullable=False, comment="the transactions that are still affected"),
    Column("first_step", BigInteger, comment="the first commit that the destination missed"),
    Column("last_step", BigInteger, comment="the last one; null while the destination is detached"),
    Column("detail", JSONB, nullable=False, server_default="{}"),
    _now("recorded_at"),
    Column("accepted_by", Text),
    Column("accepted_why", Text),
    _time("accepted_at"),
    CheckConstraint("(destination is null) = (first_step is null)", name="destination_gap_has_steps"),
    CheckConstraint("num_nulls(accepted_by, accepted_why, accepted_at) in (0, 3)", name="acceptance_is_complete"),
    comment="what each sink and destination lacks; never pruned",
)

expired = Table(
    "expired",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("schema", Text, primary_key=True),
    Column("name", Text, primary_key=True),
    Column("until_txid", BigInteger, primary_key=True, comment="up to which transaction its rows are deleted"),
    Column("rows", BigInteger, nullable=False),
    _now("at"),
    comment="rows of an Append that were older than it keeps them, a row for each day on which some were deleted",
)

erasures = Table(
    "erasures",
    metadata,
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("pipeline", Text, nullable=False),
    Column("schema", Text, nullable=False),
    Column("name", Text, nullable=False),
    Column("txid", BigInteger, nullable=False),
    Column("rows", BigInteger, nullable=False),
    Column("checksum", Numeric(20), nullable=False, comment="the sum of the hashes of the rows, modulo 2^64"),
    Column("who", Text, nullable=False),
    Column("reason", Text, nullable=False),
    _now("at"),
    CheckConstraint("rows > 0 and checksum >= 0 and checksum < 18446744073709551616", name="erasures_are_of_rows"),
    Index("erasures_of_tables", "pipeline", "schema", "name", "txid"),
    comment="rows that a person has erased; what stays is verified by what is noted of them here",
)

record_erasures = Table(
    "record_erasures",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("txid", BigInteger, primary_key=True),
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("source", SmallInteger, nullable=False),
    Column("offsets", JSONB, nullable=False, comment="{partition: [offset]}"),
    Column("records", BigInteger, nullable=False),
    Column("who", Text, nullable=False),
    Column("reason", Text, nullable=False),
    _now("at"),
    Column("replay_step", BigInteger, comment="the commit sequence number of its replay; null until that commits"),
    Column("completed_at", DateTime(timezone=True), comment="null while it is pending"),
    Column("cleared_step", BigInteger, comment="the commit sequence number when the key logs were cleared"),
    Column(
        "remaining", JSONB(none_as_null=True), comment="{sink: [reference]} of rows that the erasure has not reached"
    ),
    Column("masked", JSONB(none_as_null=True), comment="[table, revision, fingerprint difference] of hidden rows"),
    Column("old_files", ARRAY(Text), comment="the lake tables whose old files may still hold the rows"),
    Index("record_erasures_pending", "pipeline", postgresql_where="completed_at is null"),
    comment="the positions of erased kept records; never pruned",
)

sink_starts = Table(
    "sink_starts",
    metadata,
    Column("pipeline", Text, primary_key=True),
    Column("sink", Text, primary_key=True, comment="schema.table"),
    Column("topic", Text, nullable=False),
    Column("rule", Text, nullable=False, comment="the route's begin when the sink was added"),
    Column("source", SmallInteger, nullable=False, comment="the source generation of the offsets"),
    Column("offsets", JSONB, nullable=False, comment="{Kafka partition: offset}"),
    Column("first_txid", BigInteger, nullable=False, comment="earlier transactions have no records for the sink"),
    Column(
        "withdrawn",
        Boolean,
        nullable=False,
        server_default="false",
        comment="the last migrated spec did not declare the sink",
    ),
    comment="the sinks that start later than their route",
)

drops = Table(
    "drops",
    metadata,
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("pipeline", Text, nullable=False),
    Column("last_txid", BigInteger, nullable=False),
    Column("head", BigInteger, nullable=False),
    Column("last_commit", Text, comment="hash of the last commit, which stands for all before it"),
    Column("relations", JSONB, nullable=False, comment="the tables and views that were dropped"),
    Column("who", Text, nullable=False),
    Column("reason", Text, nullable=False),
    _now("at"),
    comment="lines that a person has dropped, with all that the ledger and the sinks had of them",
)

exchanged = Table(
    "exchanged",
    metadata,
    Column("pipeline", Text, nullable=False),
    Column("schema", Text, nullable=False),
    Column("name", Text, nullable=False),
    Column("txid", BigInteger, nullable=False),
    Column("revision", Integer, nullable=False, comment="which has taken the rows away"),
    Column("key", ARRAY(Text), nullable=False, comment="the texts of the key's columns, in their order"),
    Column(
        "changed", Boolean, comment="true for a key whose row the revision changed; null for a key of the old delta"
    ),
    Index("exchanged_of_tables", "pipeline", "schema", "name", "txid", "revision"),
    comment="keys of rows that a revision has taken away, for destinations; as long as deltas can be told apart",
)

prunes = Table(
    "prunes",
    metadata,
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("pipeline", Text, nullable=False),
    Column("first_txid", BigInteger, nullable=False),
    Column("last_txid", BigInteger, nullable=False),
    Column("last_commit", Text, nullable=False, comment="hash of the last commit before `border`, for all before it"),
    Column("border", BigInteger, nullable=False, comment="the event of the first commit after last_txid"),
    Column("committed_before", DateTime(timezone=True), nullable=False, comment="when that was"),
    Column("reached", BigInteger, nullable=False, comment="up to this txid rows are gone"),
    Column("rows", JSONB, nullable=False, comment="{table: how many rows are gone}"),
    Column("who", Text, nullable=False),
    Column("reason", Text, nullable=False),
    _now("at"),
    _time("finished_at"),
    CheckConstraint("first_txid <= last_txid and reached between first_txid - 1 and last_txid", name="txids_ascend"),
    Index("prunes_of_pipelines", "pipeline", "id"),
    comment="what a person has taken out of the ledger, and what those transactions that stay are held against",
)

roles = Table(
    "roles",
    metadata,
    Column("role", Text, primary_key=True),
    Column("is_reader", Boolean, nullable=False),
    comment="the roles to which a migration grants privileges on new sinks",
)

identity = Table(
    "identity",
    metadata,
    Column("id", Text, primary_key=True),
    comment="one random id, which tells a restored ledger from another ledger",
)

legal_moves = Table(
    "legal_moves",
    metadata,
    Column("from_state", Text, primary_key=True, comment="'' where there was none"),
    Column("to_state", Text, primary_key=True),
    comment="held equal to ratchet.ledger.states.LEGAL_MOVES; a trigger refuses every other move",
)
