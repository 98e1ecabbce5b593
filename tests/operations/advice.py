"""Reads the remedy in an error message and carries it out, as an operator would."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from ratchet.errors import RatchetError, StagedFilesUnusable

from .recommendations import check_recommendations

if TYPE_CHECKING:
    from .steps import Operator

Action = Callable[[], object]
_CLEAR = r"empty (it|this one)|move its contents away|recreate the topic|delete the (destination|store)'s data"
_COMMAND = r"`ratchet ((?:accept-loss|attach|detach|replay|resume|retry|void) [^`]*)`"


def follow_advice(operator: Operator, action: Action, seen: list[str] | None = None) -> None:
    """Repeat an action until it succeeds, and apply the first remedy that each error offers."""
    seen = [] if seen is None else seen
    while True:
        try:
            action()
        except RatchetError as error:
            operator.trace.append(f"#   {error.code}: {error}")
            check_recommendations(operator, str(error))
            seen.append(str(error))
            assert seen.count(str(error)) <= 3 and len(seen) < 40, f"the advice does not recover: {error}"
            remedies = _remedies(operator, error)
        else:
            return
        finally:
            operator.observe()
        operator.compare()
        for remedy in remedies:
            operator.trace.append(f"#   -> {remedy.func.__name__}{remedy.args}")
            follow_advice(operator, remedy, seen)
        if _attaches(action) and any(_attaches(remedy) and remedy.args == action.args for remedy in remedies):
            # The advice was another mode of attach.
            return


def _attaches(action: Action) -> bool:
    return isinstance(action, partial) and action.func.__name__.startswith("attach")


def _remedies(operator: Operator, error: RatchetError) -> list[partial]:
    message = str(error)
    store = next((name for name in operator.db.links if operator.address(name) in message or name in message), None)
    if isinstance(error, StagedFilesUnusable) and (commands := re.findall(_COMMAND, message)):
        if "can no longer be replayed" in message:
            txid = int(re.search(r"--from (\d+)", message)[1])
            # Retention must wait for the unpublished files of a declared sink.
            sink = operator.oracle.sink_of(store)
            is_lost = sink.was_retired and not operator.is_retained(txid)
            is_lost |= len(sink.layouts[txid]) > 1 and not operator.oracle.is_revisable()
            is_lost |= not operator.oracle.is_readable(txid)
            commands = commands[-1:] if is_lost else commands[:-1]
        return [step for command in commands for step in _command(operator, command)]

    def delete_later(head: int) -> list[partial]:
        txids = {row.txid for row in operator.stores[store].rows() if (row.txid or 0) > head}
        return [partial(operator.delete_rows, store, sorted(txids))]

    phrases = {
        r"declare the column as .note string from ([\w ]+)": lambda match: [
            partial(operator.rename_field, tuple(match[1].split(" or ")))
        ],
        _COMMAND: lambda match: _command(operator, match[1]),
        r"delete those rows": lambda _: delete_later(int(re.search(r"_txid > (\d+)", message)[1])),
        r"remove the later data and the commit marker": lambda _: [
            *delete_later(operator.progress.head),
            partial(operator.stores[store].delete_marker),
        ],
        r"transaction (\d+) are damaged.*from a backup": lambda match: [partial(operator.restore_chunk, int(match[1]))],
        _CLEAR: lambda _: [partial(operator.clear_store, store)],
        r"attach it with `?--from-here": lambda _: [partial(operator.attach_from_here, store)],
        r"attach it with `?--anew": lambda _: [partial(operator.attach_anew, store)],
        r"transaction (\d+) may only repair (\w+).*deploy code version": lambda match: [
            partial(operator.revert_columns, match[2], int(match[1]))
        ],
        # The next run processes an aborted transaction again, and passes over a revision that was given up.
        r" is aborted: |the previous result remains|no dead letters were released": lambda _: [],
    }
    if "Both fields occur" in message:
        # Here the field was renamed, so the first remedy does not apply.
        del phrases[_COMMAND]
    if "To fill it regardless" in message:
        return _command(operator, re.search(_COMMAND, message)[1])
    matches = [match for phrase in phrases if (match := re.search(phrase, message, re.IGNORECASE))]
    assert matches, f"the error has no remedy that advice.py knows: {error.code}: {message}"
    first = min(matches, key=re.Match.start)
    return phrases[first.re.pattern](first)


def _command(operator: Operator, text: str) -> list[partial]:
    stores = {operator.address(store): store for store in operator.db.links}
    stores["DESTINATION"] = operator.last_attached
    match shlex.split(text.partition(" --reason")[0]):
        case ["detach", _, address]:
            return [partial(operator.detach, stores[address])] if operator.db.links[stores[address]].attached else []
        case ["attach", _, address]:
            return [partial(operator.attach, stores[address])]
        case ["attach", _, address, "--anew"]:
            return [partial(operator.attach_anew, stores[address])]
        case ["attach", _, address, "--from-here"]:
            return [partial(operator.attach_from_here, stores[address])]
        case ["replay", _, "--from", first, "--to", last, *options]:
            txids = range(int(first), int(last) + 1)
            return [partial(operator.replay, txid, voided="--voided" in options) for txid in txids]
        case ["replay", _, "--from", txid, "--accept-loss"]:
            return [partial(operator.replay_with_loss, int(txid))]
        case ["retry", _, *txid]:
            return [partial(operator.retry, int(txid[0]) if txid else None)]
        case ["accept-loss", _]:
            return [partial(operator.accept_loss)]
        case ["accept-loss", _, "--gap", name]:
            return [partial(operator.accept_gap, stores.get(name, name))]
        case ["void", _, txid]:
            return [partial(operator.void, int(txid))]
        case ["resume", _]:
            return [partial(operator.resume)]
    raise AssertionError(f"advice.py does not know the command `ratchet {text}`")
