"""The rows that each sink and store must have, computed without product code.

The oracle is told which commits were decided and how far each destination has advanced. It asserts that those events
were allowed, and derives all rows from the input records.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from copy import deepcopy
from dataclasses import dataclass, field, replace
from decimal import Decimal

from tests.proof.timestamps import day_of, spans_day

from .records import CUSTOMERS, ORIGINAL, RENAMED, Position, Row, canonical, coded_value, is_deletion, record, rounded


def _unless_deleted(row: Row) -> Row | None:
    return None if is_deletion(row) else row


def _total(rows: list[Row]) -> Row:
    total, txid = sum(row.amount for row in rows), max(row.txid for row in rows)
    return Row(txid, city=rows[0].city, amount=total, n=len(rows), average=rounded(total / len(rows)))


def with_extremes(total: Row, rows: list[Row]) -> Row:
    """Add the aggregates that only totals with `of` declare."""
    customers, least = {row.customer for row in rows}, min((row.amount for row in rows), default=None)
    return total._replace(least=least, last_customer=max(customers, default=None), customers=len(customers))


TOTALS = {"Totals of First": "First", "Totals of Upsert": "Upsert"}
"""The kind of parent for each kind of totals, whose `inputs` are their current rows."""
KEYED: dict[str, tuple[Callable[[Row], object], Callable[[list[Row]], Row | None]]] = {
    "Upsert": (lambda row: row.customer, lambda rows: _unless_deleted(max(rows))),
    "Upsert by order": (
        lambda row: row.customer,
        lambda rows: _unless_deleted(max(rows, key=lambda row: (row.amount, row))),
    ),
    "First": (lambda row: (row.customer, row.city), min),
    "Accumulate": (lambda row: row.city, _total),
    **dict.fromkeys(TOTALS, (lambda row: row.city, max)),
}
"""For each keyed kind of sink: a row's key, and the state that the rows of one key produce."""


@dataclass
class Sink:
    kind: str
    declared: bool = True
    has_note: bool = False
    has_maximum: bool = False
    is_wide: bool = False
    was_retired: bool = False
    txids: dict[int, bool] = field(default_factory=dict)
    """The transactions that it has received, and whether it had the added column then."""
    layouts: dict[int, set[tuple[bool, bool]]] = field(default_factory=dict)
    """`has_note` and `is_wide` of the commits that wrote each transaction's rows."""
    inputs: list[Row] = field(default_factory=list)
    removed: set[Row] = field(default_factory=set)
    """Erased and expired rows."""
    erased: set[Row] = field(default_factory=set)
    deleted: set[Row] = field(default_factory=set)
    """Rows that stay hidden, although an erasure removes the rows that superseded them."""
    parent: str | None = None
    recomputed: set[object] = field(default_factory=set)
    """The keys of totals that a migration has changed, which the next commit delivers."""
    loaded: set[int] = field(default_factory=set)
    """The transactions that it has received whole, which a release does not achieve."""
    accepted: set[int] = field(default_factory=set)
    """The transactions whose absence the operator has accepted."""
    is_partly_filled: bool = False
    gained: set[int] = field(default_factory=set)
    """The transactions that replays have added since the operator last accepted its gaps."""

    def key(self, row: Row) -> object:
        return KEYED[self.kind][0](row)

    def delivered(self) -> list[Row]:
        """Return the rows of a destination that has received every commit."""
        return self.rows() if self.kind in (*KEYED, DIRECT) else self.inputs

    def rows(self) -> list[Row]:
        if self.kind not in KEYED:
            return [row for row in self.inputs if row not in self.removed]
        groups: dict[object, list[Row]] = {}
        for row in self.inputs:
            groups.setdefault(self.key(row), []).append(row)
        return [state for state in map(KEYED[self.kind][1], groups.values()) if state and state not in self.deleted]


@dataclass
class Change:
    """The effect of one commit on the destinations of one sink."""

    txid: int
    replaces: bool
    rows: list[Row]
    keys: set[object] | None
    changed: set[object] | None = None
    """The keys whose rows differ, for a revision that need not send the others."""
    kind: str = "load"
    """Or "replay", "release" or "erasure"."""


@dataclass
class Gap:
    """Transactions that a destination lacks, and that only a rebuild or a commit after `step` can supply."""

    cause: str
    txids: set[int]
    step: int
    accepted: bool = False


@dataclass
class Link:
    """The ledger's record of a destination."""

    sink: str
    step: int
    revisable: bool
    attached: bool = True
    skipped: set[Row] = field(default_factory=set)
    gaps: list[Gap] = field(default_factory=list)
    is_catching_up: bool = False
    """It has not reached the last commit since it was detached, so its backlog counts as a gap."""
    backlog_accepted: bool = False
    abandoned: int = 0
    """The last commit sequence number that the pipeline has stopped waiting for."""

    def add_gap(self, cause: str, txids: set[int], step: int, accepted: bool = False) -> None:
        self.gaps += [Gap(cause, txids, step, accepted)] if txids else []

    def missed(self, txid: int) -> list[Gap]:
        """Return the gaps in which it has missed whole commits of a transaction."""
        return [gap for gap in self.gaps if txid in gap.txids and gap.cause not in ("skipped", "recomputed")]


@dataclass
class Store:
    """A destination's contents, which survive a drop or a restore of the ledger."""

    step: int
    rows: list[Row] = field(default_factory=list)
    diverged: bool = False
    """It has commits that this ledger does not know."""
    reused: set[Row] = field(default_factory=set)
    """Rows whose txids this ledger gives to other records."""
    warned: set[Row] = field(default_factory=set)
    """The reused rows that the operator has kept after a warning. A later restore cannot reveal them again."""
    unaudited: bool = False
    """The ledger may have forgotten why the store differs from its sink."""


@dataclass(frozen=True)
class Variant:
    """The options of the spec that no step changes."""

    enriched: bool = False
    """Whether a transform looks up the city, and the sinks keep the whole document."""
    private: bool = False
    dated: bool = False
    """Whether the source has a column for `event_time`."""
    grand_totals: bool = False


@dataclass
class Kept:
    """The state of kept records, which `kept_oracle` maintains."""

    retention: str = "off"
    has_event_time: bool = False
    unmeasured: set[int] = field(default_factory=set)
    """The transactions from before `event_time`."""
    txids: set[int] = field(default_factory=set)
    written: dict[tuple[int, Position], bool] = field(default_factory=dict)
    """Whether a job had to keep the record, by revision and position."""
    examined: dict[tuple[str, ...], int] = field(default_factory=dict)
    """The last txid that copying has examined, by the settings that it had."""
    damaged: dict[int, dict[str, object]] = field(default_factory=dict)
    """The original rows of damaged chunks, by txid."""
    erased: dict[Position, int] = field(default_factory=dict)
    outdated: set[int] = field(default_factory=set)
    """The transactions that have not been replayed since an erasure."""
    unreplayable: set[int] = field(default_factory=set)
    fenced: set[tuple[int, int]] = field(default_factory=set)
    """The txids and revisions that read records before an erasure."""


@dataclass
class Decoded:
    """The records that the jobs of one revision decoded, and the declaration of the format."""

    is_wide: bool = False
    note_fields: tuple[str, ...] = ORIGINAL
    rows: dict[Position, Row | None] = field(default_factory=dict)


@dataclass
class Database:
    """Everything that a backup of the ledger's database contains."""

    salt: int
    sinks: dict[str, Sink] = field(default_factory=dict)
    links: dict[str, Link] = field(default_factory=dict)
    produced: list[int] = field(default_factory=lambda: [0] * len(CUSTOMERS))
    plans: dict[int, list[Position]] = field(default_factory=dict)
    commits: set[tuple[int, int]] = field(default_factory=set)
    processed: dict[tuple[int, Position], Row | None] = field(default_factory=dict)
    """The values that jobs were given, by revision and position."""
    committed: dict[Position, Row | None] = field(default_factory=dict)
    voided: set[int] = field(default_factory=set)
    letters: set[Row] = field(default_factory=set)
    acknowledged: set[Row] = field(default_factory=set)
    requests: list[tuple[int, bool]] = field(default_factory=list)
    """The txid of each requested revision that has not committed, and whether it is a release."""
    erased: set[int] = field(default_factory=set)
    log: list[dict[str, Change]] = field(default_factory=list)
    """The changes by sink, for each commit sequence number."""
    pause: int | None = None
    committer: str | None = None
    balances: Counter[str] = field(default_factory=Counter)
    variant: Variant = field(default_factory=Variant)
    decoded: dict[tuple[int, int], Decoded] = field(default_factory=dict)
    """By txid and revision, without releases."""
    sent: dict[tuple[int, Position], Row | None] = field(default_factory=dict)
    """Like `processed`, but with the notes that the spec did not read."""
    sources: dict[Position, Row | None] = field(default_factory=dict)
    """The entries of `sent` that were committed."""
    renamed_at: tuple[int, ...] | None = None
    """The offsets from which the producer uses the note's new name."""
    note_fields: tuple[str, ...] = ORIGINAL
    loaded_with: dict[int, tuple[str, ...]] = field(default_factory=dict)
    """The `note_fields` of each transaction's last load or replay."""
    corrected_with: dict[Position, tuple[str, ...]] = field(default_factory=dict)
    """Those of the dated replays since then."""
    partial: set[tuple[int, int]] = field(default_factory=set)
    """The committed dated replays and erasures."""
    selected: dict[tuple[int, Position], bool] = field(default_factory=dict)
    """Whether a dated replay's job has processed a record, by revision and position."""
    mixed: set[int] = field(default_factory=set)
    """The transactions that have results of several loads and replays."""
    accepted_losses: set[int] = field(default_factory=set)
    fills: set[int] = field(default_factory=set)
    """The transactions that `replay --stale` has selected."""
    written: dict[tuple[int, int], set[str]] = field(default_factory=dict)
    """The sinks that the history lists for each commit."""
    log_start: list[int] = field(default_factory=lambda: [0] * len(CUSTOMERS))
    """The offsets below which Kafka has deleted the records."""
    lost: dict[Position, int] = field(default_factory=dict)
    """The records that `accept-loss` has given up, with their txids."""
    placeholders: set[int] = field(default_factory=set)
    """The voided transactions that stand for records which were lost before any run planned them."""
    head: int = 0
    compacted: int = 0
    kept: Kept = field(default_factory=Kept)

    def deleted(self, positions: list[Position]) -> list[Position]:
        return [(partition, offset) for partition, offset in positions if offset < self.log_start[partition]]

    def note_field(self, row: Row) -> str:
        return (RENAMED if self.renamed_at and row.offset >= self.renamed_at[row.partition] else ORIGINAL)[0]

    def totals_of(self, parent: str) -> list[str]:
        return [name for name, sink in self.sinks.items() if sink.parent == parent]


DIRECT = "Append into"
COMMITTERS = {"Committer": True, "Committer, not revisable": False}
"""Whether each kind is revisable."""
AUDITED = "sink_0"
"""The sink that the committer reads."""


class Oracle:
    def __init__(self, salt: int):
        self.db = Database(salt)
        self.stores: dict[str, Store] = {}

    def declared_sinks(self) -> dict[str, Sink]:
        return {name: sink for name, sink in self.db.sinks.items() if sink.declared}

    def written_sinks(self) -> dict[str, Sink]:
        return {name: sink for name, sink in self.declared_sinks().items() if not sink.parent}

    def parent_for(self, kind: str) -> str | None:
        """Find a parent for new totals. The city of an Upsert with rows is `not null` only if it has had totals."""
        for name, sink in self.declared_sinks().items():
            has_city = sink.kind == "First" or not sink.txids or self.db.totals_of(name)
            if sink.kind == TOTALS.get(kind) and has_city and not sink.is_wide:
                return name
        return None

    def _update_totals(self, sink: Sink, txid: int) -> set[object]:
        """Group the parent's rows again, and return the keys that changed."""
        old = {row.city: row for row in sink.inputs}
        rows = self.db.sinks[sink.parent].rows()
        totals = Sink("Accumulate", inputs=rows).rows()
        groups = [with_extremes(total, [row for row in rows if row.city == total.city]) for total in totals]
        new = {row._replace(txid=old[row.city].txid if row.city in old else 0) for row in groups}
        changed = {row.city for row in new ^ set(old.values())}
        sink.inputs = sorted(row._replace(txid=max(row.txid, txid)) if row.city in changed else row for row in new)
        return changed

    def recompute_totals(self) -> None:
        """Apply a migration."""
        for name in self.declared_sinks().keys() - self.written_sinks():
            sink = self.db.sinks[name]
            keys = self._update_totals(sink, max((row.txid for row in self.db.sinks[sink.parent].rows()), default=0))
            for link in (link for link in self.db.links.values() if keys and link.sink == name):
                sink.recomputed |= keys
                link.add_gap("recomputed", {self.db.head}, len(self.db.log))
            for change in (changes[name] for changes in self.db.log if keys and name in changes):
                # A destination that is behind receives the current rows.
                change.rows = [row for row in sink.inputs if row.city in change.keys]

    def sink_of(self, store: str) -> Sink:
        return self.db.sinks[self.db.links[store].sink]

    def unfinished(self) -> list[int]:
        return [txid for txid in self.db.plans if (txid, 0) not in self.db.commits and txid not in self.db.voided]

    def unplanned(self) -> list[Position]:
        produced = {(partition, offset) for partition, end in enumerate(self.db.produced) for offset in range(end)}
        return sorted(produced.difference(self.db.lost, *self.db.plans.values()))

    def loaded(self) -> set[int]:
        return {txid for txid, _ in self.db.commits}

    def endangered(self) -> list[Position]:
        """Return the records that Kafka has deleted, and that are neither committed nor given up."""
        return self.db.deleted([*self.unplanned(), *(at for txid in self.unfinished() for at in self.db.plans[txid])])

    def lose(self, txid: int, position: Position) -> None:
        db = self.db
        assert position in self.endangered(), f"record {position} was given up, although it is not lost"
        if txid not in db.plans:
            db.plans[txid] = []
            db.voided.add(txid)
            db.placeholders.add(txid)
        assert position in (self.unplanned() if txid in db.placeholders else db.plans[txid]), (
            "the loss has a wrong txid"
        )
        db.plans[txid] = [each for each in db.plans[txid] if each != position]
        db.lost[position] = txid
        db.decoded.get((txid, 0), Decoded()).rows.pop(position, None)

    def is_readable(self, txid: int) -> bool:
        return txid not in self.db.placeholders and not self.db.deleted(self.db.plans.get(txid, []))

    def records_of(self, txid: int) -> list[Position]:
        return [position for position in self.db.plans[txid] if position not in self.db.kept.erased]

    def day_of(self, position: Position) -> int | None:
        """Return the day whose backfill selects a record."""
        return day_of(*position)

    def select(self, txid: int, revision: int, position: Position, days: Collection[int]) -> bool:
        is_selected = self.db.selected[revision, position] = self.day_of(position) in days
        return is_selected

    def may_be_unreadable(self, txid: int) -> bool:
        """Whether a direct sink may be unable to give a transaction's rows back."""
        return any(
            not (link.attached and link.revisable)
            or link.missed(txid)
            or self.stores[name].unaudited
            or any(has_note > sink.has_note for has_note, _ in sink.layouts[txid])
            for name, link in self.db.links.items()
            if self._is_direct(link) and txid in (sink := self.sink_of(name)).txids
        )

    def may_backfill(self, txid: int, day: int) -> bool:
        return spans_day(self.db.plans[txid], day)

    def must_backfill(self, txid: int, day: int) -> bool:
        return self.may_backfill(txid, day)

    def unaccepted(self, sink: Sink) -> set[int]:
        """Return the transactions that a sink lacks without the operator's consent."""
        return self.loaded() - sink.loaded - sink.accepted

    def is_wrong(self, sink: Sink) -> bool:
        """Whether a keyed sink has holes in its history, instead of just starting late."""
        last = max(self.unaccepted(sink), default=0)
        return sink.kind in KEYED and last > 0 and (sink.is_partly_filled or any(txid < last for txid in sink.loaded))

    def unseen_holes(self, sink: Sink) -> set[int]:
        """Return the accepted transactions that a keyed sink lacks after one that it has gained since."""
        missing = sink.accepted - sink.loaded if sink.kind in KEYED else set()
        return {txid for txid in missing if any(each < txid for each in sink.gained)}

    def overriding(self, txid: int) -> set[int]:
        """Return the missing transactions whose rows could win over those that a replay would fill in."""
        return {
            other
            for sink in self.written_sinks().values()
            if txid in (gap := self.unaccepted(sink))
            for other in gap
            if {"First": other < txid, "Upsert": other > txid, "Upsert by order": other != txid}.get(sink.kind)
        }

    def accept_gaps(self, name: str) -> None:
        if sink := self.db.sinks.get(name):
            sink.accepted, sink.is_partly_filled = sink.accepted | self.unaccepted(sink), False
            sink.gained = set()
        else:
            link = self.db.links[name]
            link.gaps, link.backlog_accepted = [replace(gap, accepted=True) for gap in link.gaps], link.is_catching_up

    def backlog(self, store: str) -> list[Change]:
        link = self.db.links[store]
        return [changes[link.sink] for changes in self.db.log[link.step :] if link.sink in changes]

    def link(self, store: str, sink: str, revisable: bool) -> None:
        self.db.links[store] = Link(sink, len(self.db.log), revisable or self.db.sinks[sink].kind in KEYED)
        self.stores.setdefault(store, Store(len(self.db.log)))

    def miss_history(self, store: str, pruned: int) -> None:
        """Note that a destination has joined an existing sink. Any pruned transaction may have written that sink."""
        sink = self.sink_of(store)
        txids = {*(self.loaded() if sink.parent else sink.txids), *range(1, pruned + 1)}
        self.db.links[store].add_gap("added", txids, len(self.db.log))

    def set_attached(self, store: str, attached: bool) -> None:
        link = self.db.links[store]
        link.attached = attached
        link.is_catching_up = not attached or (link.is_catching_up and link.step < len(self.db.log))
        link.backlog_accepted &= link.is_catching_up

    def abandon(self) -> None:
        """Give up the unpublished commits of the direct sinks without which the pipeline continues."""
        for name, link in self.db.links.items():
            sink = self.sink_of(name)
            if sink.kind == DIRECT and not (sink.declared or link.attached) and self.backlog(name):
                link.backlog_accepted, link.abandoned = True, len(self.db.log)

    def skip(self, store: str, row: Row) -> None:
        self.db.links[store].skipped.add(row)
        self.db.links[store].add_gap("skipped", {row.txid}, len(self.db.log), accepted=True)

    def plan(self) -> None:
        self.db.plans[len(self.db.plans) + 1] = self.unplanned()

    def _is_direct(self, link: Link) -> bool:
        return self.db.sinks[link.sink].kind == DIRECT and self.db.sinks[link.sink].declared

    def is_revisable(self) -> bool:
        """Whether every participant can take a result back."""
        links = [link for link in self.db.links.values() if link.attached or self._is_direct(link)]
        return COMMITTERS.get(self.db.committer, True) and all(link.revisable for link in links)

    def would_restore(self, txid: int) -> bool:
        """Whether a revision could bring erased rows back, or expired rows into their own sink or a new one."""
        expired = [sink for sink in self.db.sinks.values() if any(row.txid == txid for row in sink.removed)]
        has_new_sink = any(txid not in sink.txids for sink in self.written_sinks().values())
        return txid in self.db.erased or any(sink.declared or has_new_sink for sink in expired)

    def repairs(self, txid: int) -> list[str]:
        """Return the sinks to which a replay is limited, because it may only rewrite their files."""
        links = [link for link in self.db.links.values() if self._is_direct(link) and not link.attached]
        sinks = [link.sink for link in links if link.revisable and txid in self.db.sinks[link.sink].txids]
        if self.is_revisable() or txid in self.db.mixed:
            return []
        return [name for name in sinks if len(self.db.sinks[name].layouts[txid]) < 2]

    def loses_note(self, txid: int, position: Position) -> bool:
        """Whether the spec no longer reads a field that a loaded record has."""
        db = self.db
        row = db.committed.get(position) and db.sources[position]
        fields = set(db.corrected_with.get(position) or db.loaded_with.get(txid, ()))
        return bool(row and row.note) and db.note_field(row) in fields - set(db.note_fields)

    def values(self, revision: int, position: Position, *, may_be_bad: bool) -> Row | None:
        return record(self.db.salt, revision, position, may_be_bad=may_be_bad)

    def process(self, txid: int, revision: int, is_release: bool, position: Position, *, may_lose: bool) -> Row | None:
        """Return a record's values for a job. A repair uses the code that was committed."""
        db, is_wide = self.db, any(sink.is_wide for sink in self.db.sinks.values())
        # The check for losses decodes a loaded record with its earlier declaration, which must still accept it.
        is_compared = not may_lose and db.sources.get(position)
        row = self.values(revision, position, may_be_bad=not is_compared)
        if not is_release and self.repairs(txid):
            row = db.sources[position]
        elif row and is_wide and not is_compared:
            row = row._replace(amount=row.amount + Decimal("0.0001"))
        if row and db.variant.enriched:
            row = row._replace(raw=canonical(coded_value(row, db.note_field(row))))
        db.sent[revision, position] = row
        is_unread = row and db.note_field(row) not in db.note_fields
        db.processed[revision, position] = row._replace(note=None) if is_unread else row
        if is_release:
            self.db.decoded.pop((txid, revision), None)
        else:
            decoded = self.db.decoded.setdefault((txid, revision), Decoded())
            decoded.is_wide, decoded.note_fields, decoded.rows[position] = is_wide, db.note_fields, row
        return row

    def commit(self, txid: int, revision: int, is_release: bool) -> None:
        db = self.db
        if revision:
            assert not self.would_restore(txid), (
                f"transaction {txid} was revised, which restores erased or expired rows"
            )
            assert (txid, is_release) in db.requests, f"nobody requested this revision of transaction {txid}"
            db.requests.remove((txid, is_release))
        else:
            assert txid == self.unfinished()[0], f"transaction {txid} was committed out of order"
            assert db.pause is None or txid <= db.pause, f"transaction {txid} was committed during a pause"
        was_loaded = txid in self.loaded()
        db.commits.add((txid, revision))
        if not is_release and (repaired := self.repairs(txid)):
            same = {name: [row for row in db.sinks[name].inputs if row.txid == txid] for name in repaired}
            db.log.append(
                {name: replace(self._apply(name, txid, True, rows), kind="replay") for name, rows in same.items()}
            )
            return
        letters = {letter for letter in db.letters if letter.txid == txid}
        positions = sorted(letter[1:3] for letter in letters) if is_release else self.records_of(txid)
        is_partial, replaced = (txid, revision) in db.partial, None
        if is_partial:
            positions = [at for at in positions if db.selected.get((revision, at))]
            replaced = {*positions, *db.kept.erased}
            letters = {letter for letter in letters if letter[1:3] in replaced}
            db.corrected_with |= dict.fromkeys(positions, db.decoded.pop((txid, revision), Decoded()).note_fields)
        is_whole = not (is_release or is_partial)
        records = {position: db.processed[revision, position] for position in positions}
        db.committed |= records
        db.sources |= {at: db.sent[revision, at] for at in positions if (revision, at) in db.sent}
        if is_whole:
            db.corrected_with = {at: fields for at, fields in db.corrected_with.items() if at not in records}
            db.loaded_with[txid] = db.decoded.get((txid, revision), Decoded()).note_fields
            db.accepted_losses -= {txid} - {each for each, _ in db.requests}
        db.letters = db.letters - letters | {Row(txid, *position) for position, row in records.items() if not row}
        db.acknowledged &= db.letters
        rows = [row._replace(txid=txid) for row in records.values() if row]
        self._audit(-1)
        replaces = revision > 0 and not is_release
        skipped = self._skipped(txid, revision, was_loaded) if revision else set()
        sinks = {name: sink for name, sink in self.declared_sinks().items() if (sink.parent or name) not in skipped}
        changes = {name: self._apply(name, txid, replaces, rows, is_release, replaced) for name in sinks}
        self._audit(+1)
        for sink in db.sinks.values() if is_release or txid in db.kept.outdated else ():
            if not sink.declared and txid in sink.loaded:
                sink.loaded, sink.accepted = sink.loaded - {txid}, sink.accepted - {txid}
        for name in skipped:
            db.sinks[name].accepted.add(txid)
        for sink in (each for each in sinks.values() if not each.parent):
            is_fill = was_loaded and is_whole and txid in self.unaccepted(sink)
            sink.gained |= {txid} - sink.loaded if revision and is_whole else set()
            sink.loaded |= {txid} if is_whole else set()
            is_fill |= bool(rows) and txid <= max(self.unaccepted(sink), default=0)
            sink.is_partly_filled = (sink.is_partly_filled or is_fill) and bool(self.unaccepted(sink))
        if db.links:
            kind = "release" if is_release else "replay" if revision else "load"
            db.log.append({name: replace(change, kind=kind) for name, change in changes.items()})

    def _skipped(self, txid: int, revision: int, was_loaded: bool) -> set[str]:
        """Return the sinks that a revision reports as left alone, which only an accepted gap justifies."""
        skipped = self.written_sinks().keys() - self.db.written[txid, revision]
        for name, sink in self.written_sinks().items():
            has_rows = any(row.txid == txid for row in sink.inputs)
            gap = sink.accepted - sink.loaded if sink.kind in KEYED and not has_rows else set()
            if name in skipped:
                assert txid in gap or (not was_loaded and txid < max(gap, default=0)), f"{name} has missed {txid}"
            else:
                assert txid not in gap or txid in self.db.fills, f"nobody asked to fill the accepted gap of {name}"
        return skipped

    def _audit(self, sign: int) -> None:
        for row in self.db.sinks[AUDITED].rows() if self.db.committer else ():
            self.db.balances[row.city] += sign * row.amount

    def _apply(
        self,
        name: str,
        txid: int,
        replaces: bool,
        rows: list[Row],
        is_release: bool = False,
        only: set[Position] | None = None,
    ) -> Change:
        """A dated replay or an erasure replaces `only` the rows of some records."""
        sink = self.db.sinks[name]
        if sink.parent:
            keys, sink.recomputed = self._update_totals(sink, txid) | sink.recomputed, set()
            return Change(txid, False, [row for row in sink.inputs if row.city in keys], keys)
        new = [row if sink.has_note else row._replace(note=None) for row in rows]
        old = [row for row in sink.inputs if replaces and row.txid == txid]
        before, same_columns = set(sink.rows()), sink.txids.get(txid, sink.has_note) == sink.has_note
        carried = [row for row in old if only is not None and row[1:3] not in only]
        is_rewritten = sink.kind in (*KEYED, DIRECT)
        kept = sink.layouts.get(txid, set()) if is_release or (only is not None and not is_rewritten) else set()
        sink.layouts[txid] = kept | {(sink.has_note, sink.is_wide) for _ in new + carried * is_rewritten}
        new += carried
        sink.txids[txid] = sink.txids.get(txid, sink.has_note) if is_release else sink.has_note
        sink.inputs = [row for row in sink.inputs if row not in old] + new
        if sink.kind in KEYED:
            keys = set(map(sink.key, old + new))
            is_partial = is_release or (replaces and same_columns)
            changed = set(map(sink.key, before ^ set(sink.rows()))) if is_partial else None
            return Change(txid, replaces, [row for row in sink.rows() if sink.key(row) in keys], keys, changed)
        for changes in self.db.log:
            if replaces and name in changes and changes[name].txid == txid:
                # A destination that is behind never receives the replaced rows.
                changes[name].rows = []
                changes[name].replaces &= sink.kind != DIRECT
        return Change(txid, replaces, new, None)

    def deliver(self, name: str, step: int) -> None:
        """Advance a destination to a commit sequence number."""
        link, store, sink = self.db.links[name], self.stores[name], self.sink_of(name)
        if step <= link.step:
            return
        assert not store.diverged, f"{name} received a delivery although it has commits of another ledger"
        due = [changes[link.sink] for changes in self.db.log[store.step : step] if link.sink in changes]
        due = self._after_erasures(link, due)
        whole = {c.txid for c in due if c.changed is None or link.missed(c.txid)}
        due += [
            self._resent(link, c.txid) for c in due if c.keys is not None and c.kind != "load" and link.missed(c.txid)
        ]
        for change in due:
            if change.txid not in whole:
                store.rows = [row for row in store.rows if sink.key(row) not in change.changed]
                store.rows += [r for r in change.rows if sink.key(r) in change.changed and r not in link.skipped]
                continue
            # A First does not send rows that are older than every transaction of the delivery.
            omitted = [row for row in change.rows if sink.kind == "First" and row.txid < min(whole)]
            if change.keys is not None:
                keys = change.keys.difference(map(sink.key, omitted))
                store.rows = [row for row in store.rows if sink.key(row) not in keys]
            elif change.replaces:
                store.rows = [row for row in store.rows if row.txid != change.txid]
            sent = [row for row in change.rows if row not in (*link.skipped, *omitted)]
            assert sink.removed.isdisjoint(sent), f"{name} passed a commit whose rows were erased or have expired"
            store.rows += sent
        self._fill(link, step)
        link.step, store.step = step, max(step, store.step)
        self.set_attached(name, link.attached)

    def _after_erasures(self, link: Link, due: list[Change]) -> list[Change]:
        """An erasure sends a transaction's remaining rows in place of its commits, if the destination is revisable."""
        if not link.revisable:
            return [change for change in due if change.kind != "erasure"]
        changes = (each[link.sink] for each in self.db.log if link.sink in each)
        erased, rows = {change.txid for change in changes if change.kind == "erasure"}, self.db.sinks[link.sink].rows()
        return [
            replace(change, rows=[row for row in rows if row.txid == change.txid]) if change.txid in erased else change
            for change in due
            if change.kind == "erasure" or change.txid not in erased
        ]

    def _resent(self, link: Link, txid: int) -> Change:
        """Return the further keys that a destination needs with a revision of a transaction that it has missed."""
        sink = self.db.sinks[link.sink]
        txids = {each for gap in link.missed(txid) if gap.cause != "added" for each in gap.txids}
        txids = {each for each in txids if each > self.db.compacted} if sink.parent else txids & {txid}
        earlier = [changes[link.sink] for changes in self.db.log if link.sink in changes]
        keys = {key for change in earlier if change.txid in txids for key in change.keys}
        keys.update(map(sink.key, sink.rows() if sink.parent else ()))
        return Change(txid, False, [row for row in sink.rows() if sink.key(row) in keys], keys)

    def _fill(self, link: Link, step: int) -> None:
        sink = self.db.sinks[link.sink]
        for gap in link.gaps:
            sent = [each[link.sink] for each in self.db.log[max(gap.step, link.step) : step] if link.sink in each]
            replayed = gap.txids & {change.txid for change in sent if change.kind == "replay"}
            if gap.cause == "recomputed" and sent:
                gap.txids = set()
            elif gap.cause == "skipped":
                # A row stays skipped if the replay has not changed its values.
                gap.txids -= replayed - {row.txid for row in link.skipped.intersection(sink.rows())}
            elif sink.parent and replayed:
                # All groups were sent, but compaction forgets the deleted ones.
                gap.txids = {txid for txid in gap.txids if txid <= self.db.compacted and gap.cause != "added"}
            else:
                gap.txids -= replayed
        link.gaps = [gap for gap in link.gaps if gap.txids]

    def rebuild(self, name: str, step: int, rows: list[Row]) -> None:
        """Apply `attach --anew`, given the sink's rows as of `step`."""
        link, store = self.db.links[name], self.stores[name]
        store.rows = [row for row in store.rows if row.txid is None] + [row for row in rows if row not in link.skipped]
        store.unaudited, link.gaps = False, []
        link.add_gap("skipped", {row.txid for row in link.skipped.intersection(rows)}, step, accepted=True)
        self._restart(name, step)

    def complete(self, name: str) -> None:
        """Apply `attach --anew` to a topic that lacks only the keys from before it was added."""
        link, store, sink = self.db.links[name], self.stores[name], self.sink_of(name)
        rows = {sink.key(row): row for row in sink.rows() if link.missed(row.txid)}
        store.rows = [*(row for row in store.rows if sink.key(row) not in rows), *rows.values()]
        link.gaps = [gap for gap in link.gaps if gap.cause != "added"]

    def rewind(self, name: str) -> None:
        """Apply `attach --anew` to an Append's topic after a restore. It keeps its records, and gets the backlog."""
        link, store = self.db.links[name], self.stores[name]
        assert store.unaudited and not link.revisable, f"--anew did not rebuild {name}"
        store.warned |= store.reused
        self._restart(name, link.step)

    def skip_to(self, name: str, step: int) -> set[int]:
        """Apply `attach --from-here`, and return the transactions that it gives up."""
        link = self.db.links[name]
        for gap in link.gaps:
            if gap.cause == "recomputed" and any(link.sink in changes for changes in self.db.log[gap.step : step]):
                gap.cause = "detached"
            gap.accepted |= gap.cause != "recomputed"
        txids = {each[link.sink].txid for each in self.db.log[self.stores[name].step : step] if link.sink in each}
        link.add_gap("lost_files" if self._is_direct(link) else "detached", set(txids), step, accepted=True)
        self._restart(name, step)
        return txids

    def _restart(self, name: str, step: int) -> None:
        store = self.stores[name]
        self.db.links[name].step = store.step = step
        store.diverged, store.reused = False, set()

    def remove(self, sink: str, matches: Callable[[Row], bool], *, erases: bool = True) -> int:
        """Erase or expire rows, and return their number."""
        if sink == "dead_letters":
            rows = set(filter(matches, self.db.letters))
            self.db.letters -= rows
        else:
            rows = set(filter(matches, self.db.sinks[sink].rows()))
            self.db.sinks[sink].removed |= rows
            is_copied = any(link.sink == sink and link.revisable for link in self.db.links.values())
            if erases and is_copied and self.db.sinks[sink].kind != DIRECT:
                self.db.sinks[sink].erased |= rows
                txids = sorted({row.txid for row in rows})
                self.db.log += [{sink: Change(txid, True, [], None, kind="erasure")} for txid in txids]
        self.db.erased |= {row.txid for row in rows if erases}
        return len(rows)

    def recreate(self) -> None:
        """Drop the pipeline, and migrate the same spec again."""
        sinks = {
            name: Sink(sink.kind, has_note=sink.has_note, is_wide=sink.is_wide, parent=sink.parent)
            for name, sink in self.declared_sinks().items()
        }
        links = {name: Link(link.sink, 0, link.revisable) for name, link in self.db.links.items() if link.sink in sinks}
        self.restore(Database(self.db.salt + 1, sinks, links, committer=self.db.committer, variant=self.db.variant))

    def restore(self, backup: Database) -> None:
        self.db = deepcopy(backup)
        known = {None, *self.db.plans}.difference(self.unfinished())
        for name, link in self.db.links.items():
            store = self.stores[name]
            store.unaudited = True
            store.reused |= {row for row in store.rows if row.txid not in known}
            if store.step > len(self.db.log):
                store.diverged, store.step = any(row.txid is not None for row in store.rows), link.step
