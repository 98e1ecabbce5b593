"""Waives the gates that fail only because records were erased from a transaction.

A waiver covers the code that it was granted for. Other code inherits it only if it gives the gate the same input.
"""

from __future__ import annotations

import re
from hashlib import sha256

from sqlalchemy import Connection, select

from ratchet.ledger.records import record_erasures
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.protocol.gate_kinds import Answer, Condition, MaxChange, MaxDeadLetters, Prepared
from ratchet.protocol.revisions.applied import are_applied, newest_whole
from ratchet.protocol.versions.code_versions import same_code
from ratchet.sinks import delta
from ratchet.sinks.encoding import fingerprints
from ratchet.spec.columns import Column
from ratchet.spec.parts import DeclaredGate

_WAIVED, _INPUT = "waived", "input_hash"
_FINGERPRINT_VERSION = 2
_CLAUSE = r"(?:where|group|having|order|limit|join|left|right|inner|full|cross|on|using|union|except|intersect)\b"
_ALL_COLUMNS = re.compile(r"(\bselect|\bdistinct|\ball|[,.])\s*\*|\*\s*(,|from\b)|\bnatural\b|--|/\*")


def reconsider(conn: Connection, row: Transaction, gate: DeclaredGate, prepared: Prepared, answer: Answer) -> Answer:
    """Return a gate's answer, with a waiver if one applies."""
    if answer["yes"] or not prepared.erased or row.releases is not None:
        return answer
    query = select(transactions).where(*are_applied(row.pipeline, row.txid, row.txid))
    verdicts = ((each, each.verdict or {}) for each in Transaction.all(conn.execute(query)))
    earlier = [(old, each[gate.title].get(_INPUT)) for old, each in verdicts if _WAIVED in each.get(gate.title, ())]
    current = _input_hash(conn, gate, prepared, answer)
    if _only_erases(conn, row) or any(hashed == current or same_code(conn, old, row) for old, hashed in earlier):
        return answer | {
            "yes": True,
            _WAIVED: True,
            _INPUT: current,
            "why": f"waived after an erasure: {answer['why']}",
        }
    if not earlier:
        return answer
    advice = (
        "Its waiver after an erasure does not cover the values from this code. Revert the code or, if the new rows "
        "are right, change the gate to allow for the erased records"
    )
    return answer | {"why": f"{answer['why']}. {advice}"}


def columns_read(sql: str, table: str, columns: tuple[Column, ...]) -> list[Column] | None:
    """Return the columns that a condition may read, or None if it does not name the table. In doubt, return all."""
    sql, name = sql.lower().replace('"', " "), re.escape(table)
    if not re.search(rf"\b{name}\b", sql):
        return None
    source = re.compile(rf"(?<!distinct )\b(?:from|join) {name}\b(?: (?:as )?(?!{_CLAUSE})(\w+)\b)?+(?! ?\()")
    sql = " ".join(sql.split())
    aliases = "|".join([name, *filter(None, source.findall(sql))])
    # Outside FROM, a name that qualifies no column can stand for the whole row.
    if _ALL_COLUMNS.search(sql) or re.search(rf"\b({aliases})\b(?! ?\.)", source.sub("", sql)):
        return list(columns)
    return [column for column in columns if re.search(rf"\b{column.name.lower()}\b", sql)]


def _only_erases(conn: Connection, row: Transaction) -> bool:
    previous = newest_whole(conn, row.pipeline, row.txid, State.COMMITTED)
    is_same_code = previous is not None and same_code(conn, previous, row)
    return is_same_code and bool(record_erasures.outdated(conn, row.pipeline, row.txid, row.txid))


def _input_hash(conn: Connection, gate: DeclaredGate, prepared: Prepared, answer: Answer) -> str:
    parts: list[object] = [gate.model_dump_json(exclude_defaults=True)]
    if isinstance(gate, MaxChange | MaxDeadLetters):
        parts += [answer.get(number) for number in ("rows", "dead_letters", "records")]
    else:
        for name, (sink, rows) in sorted(prepared.tables.items()):
            columns = columns_read(gate.sql, name, sink.written) if isinstance(gate, Condition) else sink.written
            if columns is not None:
                # Merged rows do not depend on how the transaction was sliced.
                written = delta.select_rows(rows, sink, *(column.name for column in sink.stored)).subquery()
                merged, ordered = sink.one_each(written).subquery(), sorted(columns, key=str)
                parts += [name, conn.scalar(select(fingerprints.fingerprint(merged, ordered, _FINGERPRINT_VERSION)))]
    return sha256(" ".join(map(str, parts)).encode()).hexdigest()[:16]
