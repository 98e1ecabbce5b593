"""The part of the conformance suite that runs whole pipelines: ownership, foreign rows, reused txids, lost tables."""

from collections.abc import Set
from contextlib import ExitStack, suppress
from copy import copy

import pytest

from ratchet import Append, Json, Pipeline, Topic, Upsert
from ratchet.errors import DestinationRefused, IllegalMove, MarkMoved, NotRevisable
from ratchet.ledger.connection import Ledger
from ratchet.operate.deletion.drop import drop
from ratchet.operate.delivery import destinations
from ratchet.operate.delivery.destinations import How
from ratchet.testing import Sandbox

COLUMNS = "a bigint, b string"


class Operated(Sandbox):
    """A sandbox that has the case's destination, and the operator's commands for it."""

    def __init__(self, case, server, mode, name="line"):
        self.case, self.mode, self.name = case, mode, name
        super().__init__(self.declare(), server, deliver=True)

    def declare(self, source=COLUMNS):
        if self.mode == "keyed":
            sink = Upsert("rows", key="a bigint not null", columns="b string", order="b", to=self.case.to)
        else:
            sink = Append("rows", columns=COLUMNS, **{self.mode: self.case.to})
        return Pipeline(name=self.name, source=Topic("t", value=Json(source)), sinks=[sink], max_failures=100)

    def _open(self, destination, owner):
        return destination.open(owner, self.case.by, self.case.registries)

    def load(self, *ids):
        self.commit([{"a": each, "b": "Zoë"} for each in ids])

    def stored(self):
        return sorted(each for (each,) in self.case.rows(("a",)))

    def attach(self, how, **options):
        return destinations.attach(
            self._ledger, self.spec, self.case.to.address, how, "test", "me", self._open, **options
        )

    def detach(self):
        destinations.detach(self._ledger, self.name, self.case.to.address, "test", "me")

    def assert_refused(self, how, error, message):
        before = self.stored()
        for dry_run in (True, False):
            with pytest.raises(error, match=message):
                self.attach(how, dry_run=dry_run)
        assert self.stored() == before

    def backup(self, databases, stack):
        """Return this pipeline on a copy of its ledger."""
        restored = copy(self)
        restored.url = stack.enter_context(databases.backup(self.url))
        restored._offsets = dict(self._offsets)
        for each in (self, restored):
            each._ledger = stack.enter_context(Ledger(each.url))
        return restored


def missing_features(case):
    """Return the modes that a case does not support, and the names of the fixtures that would skip it."""
    is_missing = {
        "to": case.to.misfit_as_to(),
        "keyed": not case.takes_keys,
        "into": case.to.misfit_as_into(),
        "inspectable": case.fill is None,
        "requires_txids": case.keeps_own_rows,
        "revisable": not case.to.can_revise,
    }
    return {name for name, missing in is_missing.items() if missing}


class DeliveryRules:
    """A subclass has a fixture `case`. Tests that need `Case.fill` apply to the stores that ratchet can inspect."""

    unsupported: Set[str] = frozenset()
    """The case's `missing_features`. Declaring them saves the set-up of tests that would skip."""

    @classmethod
    def can_run(cls, item):
        params = item.callspec.params if hasattr(item, "callspec") else {}
        rebuilds_direct_sink = params.get("mode") == "into" and params.get("how") is How.ANEW
        return not rebuilds_direct_sink and cls.unsupported.isdisjoint([params.get("mode"), *item.fixturenames])

    @pytest.fixture(params=[pytest.param(each, marks=pytest.mark.all) for each in ("to", "keyed", "into")])
    def mode(self, request, case):
        if request.param in missing_features(case):
            pytest.skip("the destination does not support this kind of sink")
        return request.param

    @pytest.fixture
    def stack(self, case, databases):
        with ExitStack() as stack:
            yield stack

    @pytest.fixture
    def box(self, case, mode, postgres, stack):
        assert self.unsupported <= missing_features(case), "`unsupported` leaves out tests that this case can run"
        return stack.enter_context(Operated(case, postgres.ledger_url, mode))

    @pytest.fixture
    def inspectable(self, case):
        if "inspectable" in missing_features(case):
            pytest.skip("ratchet cannot inspect this store")

    @pytest.fixture
    def requires_txids(self, case):
        if "requires_txids" in missing_features(case):
            pytest.skip("rows without a txid are allowed")

    @pytest.fixture
    def revisable(self, case):
        if "revisable" in missing_features(case):
            pytest.skip("the destination cannot replace rows")

    @pytest.mark.parametrize("with_txid", [False, True])
    def test_foreign_rows_are_refused(self, inspectable, case, box, with_txid):
        if case.keeps_own_rows and not with_txid:
            case.fill({"a": 99})
            box.load(1)
            assert box.attach(How.ANEW).deleted_rows == 1 and box.stored() == [1, 99]
            return
        case.fill({"a": 99, "_txid": 1} if with_txid else {"a": 99})
        with pytest.raises(DestinationRefused, match="already contains"):
            box.load(1)
        for how in How:
            box.assert_refused(how, (DestinationRefused, IllegalMove), "already contains|only copy")
        assert box.stored() == [99]
        case.remove()
        box.maintain()
        box.load(2)
        assert box.stored() == [1, 2]

    def test_a_table_replaced_by_a_foreign_one_is_refused(self, inspectable, requires_txids, case, box):
        box.load(1)
        case.remove()
        case.fill({"a": 2})
        with pytest.raises((DestinationRefused, MarkMoved)):
            box.load(2, 3)
        for how in How:
            box.assert_refused(how, (DestinationRefused, IllegalMove), "already contains|only copy")
        assert box.stored() == [2]

    def test_another_pipeline_cannot_take_the_store(self, case, mode, box, postgres, stack):
        box.load(1)
        other = stack.enter_context(Operated(case, postgres.ledger_url, mode, "other"))
        if case.is_shared:
            other.load(2)
        else:
            errors, message = (DestinationRefused, MarkMoved, IllegalMove), "is already|never stored|only copy"
            with pytest.raises(errors, match=message):
                other.load(7)
            for how in How:
                other.assert_refused(how, errors, message)
            box.load(2)
        assert box.stored() == [1, 2]

    @pytest.mark.parametrize("commits", [0, 2])
    def test_a_recreated_pipeline_cannot_keep_the_old_rows(self, case, mode, box, commits):
        box.load(1, 2)
        drop(box._ledger, "line", "test", "me")
        box.deploy(box.declare())
        box.detach()
        for each in range(0 if mode == "into" else commits):
            box.load(3 + each)
        if case.is_shared:
            assert "rows with _txid > 0 may be duplicated" in box.attach(How.FROM_HERE).said
            return
        box.assert_refused(How.FROM_HERE, (IllegalMove, MarkMoved), "2 rows with _txid > 0|never stored")
        if case.fill and mode != "into":
            box.attach(How.ANEW)
            box.load(9)
            assert box.stored() == [*range(1, 3 + commits), 9]

    @pytest.mark.parametrize("commits_first", [False, True])
    def test_a_restored_ledger_cannot_keep_later_rows(self, inspectable, mode, box, databases, stack, commits_first):
        box.load(1)
        restored = box.backup(databases, stack)
        box.load(2, 3)
        if commits_first:
            with pytest.raises(MarkMoved):
                restored.commit()
        restored.assert_refused(How.FROM_HERE, IllegalMove, "2 rows with _txid > 1")
        if mode != "into":
            restored.attach(How.ANEW)
            restored.load(4)
            assert restored.stored() == [1, 2, 3, 4]

    def test_a_release_after_the_backup_is_noticed(self, inspectable, mode, box, databases, stack):
        box.deploy(box.declare(f"{COLUMNS}, c string not null"))
        box.commit([{"a": 1, "b": "x", "c": "x"}, {"a": 2, "b": "y"}])
        box.deploy(box.declare(f"{COLUMNS}, c string"))
        assert box.stored() == [1]
        restored = box.backup(databases, stack)
        box.release(1)
        assert box.stored() == [1, 2]
        if mode == "to":
            restored.assert_refused(How.FROM_HERE, IllegalMove, "more rows of transaction 1 than")
            restored.attach(How.ANEW)
        else:
            assert "replayed or released after the backup" in restored.attach(How.FROM_HERE).said
        if mode == "into":
            with pytest.raises(NotRevisable, match="a release could duplicate"):
                restored.release(1)
        restored.replay(1)
        assert restored.stored() == [1, 2]

    def test_from_here_creates_a_new_table(self, box):
        box.attach(How.FROM_HERE)
        box.load(1)
        assert box.stored() == [1]

    @pytest.mark.parametrize("how", [How.ANEW, How.FROM_HERE])
    def test_a_dropped_table_needs_an_operator(self, inspectable, case, mode, box, how):
        if (mode, how) == ("into", How.ANEW):
            pytest.skip("a direct destination cannot be rebuilt")
        box.load(1)
        case.remove()
        for action in (lambda: box.attach(How.ON), lambda: box.load(2)):
            with pytest.raises((DestinationRefused, MarkMoved), match="ttach.*--(anew|from-here)"):
                action()
        box.attach(how)
        box.load(3)
        assert box.stored() == ([1, 2, 3] if how is How.ANEW else [2, 3] if mode == "into" else [3])

    def test_a_dry_run_predicts_the_rebuild(self, case, mode, box):
        box.load(1, 2)
        box.load(3)
        box.detach()
        box.load(4)
        results = []
        for dry_run in (True, False):
            assert box.stored() == [1, 2, 3]
            with suppress(DestinationRefused, IllegalMove):
                results.append(box.attach(How.ANEW, dry_run=dry_run))
        assert len(results) in (0, 2)
        if case.fill and mode != "into":
            assert [each.deleted_rows for each in results] == [3, 3]
            assert f"deletes 3 rows in {case.to.address}" in results[0].said
