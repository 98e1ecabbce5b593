"""Checks that a dry run changes nothing and predicts what its command then does."""

# SQL here contains only names that the test generates.
# ruff: noqa: S608

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import asdict
from datetime import datetime
from typing import TYPE_CHECKING, Any

from typer.main import get_command

from ratchet.cli import app
from ratchet.errors import DestinationRefused, RatchetError
from ratchet.operate.delivery.kinds import DestinationKind

if TYPE_CHECKING:
    from .deployment import Deployment

_RELATIONS = """
    select c.oid::regclass::text as name, relkind = 'r' as is_table, array(
        select (attname, atttypid, atttypmod, attnotnull) from pg_attribute where attrelid = c.oid order by attnum
    )::text as columns
    from pg_class c where c.oid >= 16384 and relpersistence <> 't' and relnamespace <> 'pg_toast'::regnamespace
"""
_DIGEST = "select '{0}' as name, md5(array_agg(t::text order by t::text)::text) as digest from {0} t"


def dry_run_commands() -> list[str]:
    """Return every dry run of the command line, as `Deployment.compared` names it."""
    commands = list(get_command(app).commands.items())
    commands += [
        (f"{name} {sub}", each) for name, group in commands for sub, each in getattr(group, "commands", {}).items()
    ]
    return [f"{name} --dry-run" for name, each in commands if any("--dry-run" in p.opts for p in each.params)]


def snapshot(deployment: Deployment) -> dict[object, object]:
    """Describe every relation of the databases, every file, and the end offsets of every topic."""
    site, state = deployment.site, dict[object, object]()
    for database, query in (("ledger", deployment.query), ("warehouse", site.warehouse.execute)):
        relations = list(query(_RELATIONS))
        digests = " union all ".join(_DIGEST.format(row["name"]) for row in relations if row["is_table"])
        rows = {row["name"]: row["digest"] for row in query(digests)} if digests else {}
        state |= {(database, row["name"]): (row["columns"], rows.get(row["name"])) for row in relations}
    state |= {path: path.is_dir() or path.stat().st_mtime_ns for path in site.directory.rglob("*")}
    # The constructor of the example's TwoPhase class creates its directory.
    state |= {deployment.stores[name].path: True for name, kind in deployment.kinds.items() if "TwoPhase" in kind}
    if "SqlTable" in deployment.kinds.values():
        site.mariadb.execute("show tables")
        for (table,) in map(dict.values, site.mariadb.fetchall()):
            site.mariadb.execute(f"select * from {table}")
            state["shop", table] = site.mariadb.description, sorted(map(str, site.mariadb.fetchall()))
    return state | {name: store.ends() for name, store in deployment.stores.items() if store.server == "kafka"}


def predict(deployment: Deployment, dry_run: Callable[[], Any]) -> Any:
    """Return the result or the error of a dry run, which must change nothing."""
    before = snapshot(deployment)
    try:
        result = dry_run()
    except RatchetError as error:
        result = error
    after = snapshot(deployment)
    changed = [key for key in before | after if before.get(key) != after.get(key)]
    assert not changed, f"the dry run changed {changed}"
    return result


def check_prediction(predicted: Any, actual: Any) -> None:
    """Compare the results or errors of a dry run and its command."""
    if isinstance(actual, DestinationRefused) and DestinationKind.UNCHECKED in getattr(predicted, "said", ""):
        return
    expected, observed = _facts(predicted), _facts(actual)
    assert expected == observed, f"the dry run predicted\n  {predicted!r}\nbut the command gave\n  {actual!r}"


def _facts(result: Any) -> object:
    return result.code if isinstance(result, RatchetError) else asdict(result, dict_factory=_comparable)


def _comparable(fields: list[tuple[str, Any]]) -> dict[str, object]:
    facts = {name: value for name, value in fields if name != "dry_run" and not isinstance(value, datetime)}
    # An erasure is pending only once it has begun.
    facts.pop("pending", None)
    if "said" in facts:
        facts["said"] = re.findall(r"WARNING[^;]*", facts["said"].replace("would be", "are"))
    if facts.get("accepted"):
        facts["accepted"] = facts["accepted"].replace("would accept", "accepted")
    return facts
