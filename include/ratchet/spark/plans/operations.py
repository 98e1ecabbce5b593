"""The allow-list of operations on records. An operation that a new Spark version adds is refused until it is listed."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from ratchet.spark.plans import refusals
from ratchet.spark.plans.expressions import check_functions, used_expressions
from ratchet.spark.plans.lineage import NUMBERED_POSITION, POSITION, Lineage, equalities, items
from ratchet.spark.plans.positions import check_positions
from ratchet.spark.plans.refusals import Refusal
from ratchet.spark.plans.tree import ATTRIBUTE, HIDDEN, Node, ids_in
from ratchet.spec.source import Topic

MATCH = f"{HIDDEN}_match"
"""The column that identifies the reference row of a join."""
_REGAINED = f"null AS {HIDDEN}_shown_record#"
"""Marks the node at which rows that have lost their hidden columns get back their position."""
_TRANSPARENT = {"Project", "SubqueryAlias", "View", "ResolvedHint", "CollectMetrics", "EventTimeWatermark"}
_SHUFFLES = {"Sort", "Repartition", "RepartitionByExpression", "RebalancePartitions"}
_GENERATORS = {"Generate", "Expand"}
_FUNCTIONS = {"MapInPandas", "MapInArrow"}
_GROUPS = {"Aggregate", "FlatMapGroupsInPandas", "FlatMapGroupsInArrow"}
_REORDERING = {*_SHUFFLES, *_FUNCTIONS, *_GROUPS, "Window", "Deduplicate", "Distinct"}
_REFUSED = {
    **dict.fromkeys(("GlobalLimit", "LocalLimit", "Offset", "Sample", "Tail"), refusals.LIMIT),
    **dict.fromkeys(("FlatMapCoGroupsInPandas", "FlatMapCoGroupsInArrow"), refusals.JOIN),
}
_WINDOW_KEYS = re.compile(r"windowspecdefinition\((.*?)(?:specifiedwindowframe|unspecifiedframe)")
_OPAQUE = re.compile(r"\)#\d+|\b(?:\w*reflect|java_method|aes_encrypt|UDF\w*|rand\w*|uniform|uuid|shuffle)\(")
"""A Python UDF, or another function that may or may not change the result between attempts."""


@dataclass
class Traits:
    """What an accepted plan does with the rows of a record."""

    generates: bool = False
    """A generator, such as `explode`, can multiply them."""
    unites: bool = False
    """A union, or a join of a record with itself, can multiply them."""
    joins: bool = False
    """A join to reference data can repeat them."""
    has_unmarked_join: bool = False
    """Such a join has no `MATCH` column, or its rows have lost their path since."""
    reorders: bool = False
    """An operation other than such a join loses their order."""
    is_opaque: bool = False
    """The plan has code that only a probe can judge."""
    assigned: set[str] = field(default_factory=set[str])
    """The names of the columns that the transform computes."""


class _Filter(NamedTuple):
    condition: str
    origins: frozenset[str] = POSITION


@dataclass(frozen=True)
class _Rows:
    """The result of a node that depends on the records."""

    filters: frozenset[_Filter] = frozenset()
    """The conditions that have selected the records."""
    keys: Mapping[str, frozenset[str]] | None = None
    """If the rows are a lookup of distinct keys: for each key's origin, the ids of the columns that equal it."""


def inspect(output: Node, source: Topic, named: Collection[str]) -> Traits:
    """Return the traits of one output's plan, or raise Refusal. `named` is the metadata that the transform names."""
    walk = _Walk(output, source)
    rows = walk.run()
    if rows and rows.keys is not None:
        raise Refusal(refusals.DEDUPLICATION)
    check_functions(output)
    check_positions(output, named)
    return walk.traits


class _Walk:
    """Visits each node after its inputs. The result of reference data is None."""

    def __init__(self, output: Node, source: Topic) -> None:
        self.traits, self._lineage = Traits(), Lineage()
        self._output, self._source = output, source
        self._used = {id(node) for node, _ in used_expressions(output)}
        self._results: dict[int, _Rows | None] = {}
        self._tables: dict[str, Node] = {}
        filters = (node for node in output.walk() if node.name == "Filter")
        self._filtered = {id(join) for node in filters for join in node.walk() if join.name == "Join"}

    def run(self) -> _Rows | None:
        for node in reversed([*self._output.walk()]):
            self._lineage.add(node)
            self._results[id(node)] = _Rows() if node.is_source else self._visit(node)
        return self._results[id(self._output)]

    def _visit(self, node: Node) -> _Rows | None:
        inputs = [self._results[id(child)] for child in node.children]
        self.traits.is_opaque |= node.name == "Sample" or bool(_OPAQUE.search(node.arguments))
        if any(self._results[id(each)] for each in node.subqueries):
            raise Refusal(refusals.JOIN)
        match node.name:
            case "CTERelationDef":
                self._tables[node.arguments.partition(",")[0]] = node
                return inputs[0]
            case "CTERelationRef":
                table = self._tables[node.arguments.partition(",")[0]]
                self._lineage.add_by_name(node, table)
                return self._results[id(table)]
            case "WithCTE":
                return inputs[-1]
        if not any(inputs):
            return self._stored(node)
        self.traits.assigned |= self._assigned(node)
        if node.name in ("Join", "LateralJoin"):
            return self._join(node, inputs[0], inputs[1] if node.name == "Join" else None)
        if node.name in ("Union", "Except", "Intersect"):
            return self._set_operation(node, inputs)
        if node.name in _REFUSED or len(inputs) > 1 or inputs[0] is None:
            raise Refusal(_REFUSED.get(node.name, refusals.unknown(node.name)))
        return self._unary(node, inputs[0])

    def _assigned(self, node: Node) -> set[str]:
        if node.name in _GENERATORS | _FUNCTIONS or node.name.startswith("FlatMap"):
            return {name for name, _ in ATTRIBUTE.findall(node.arguments.rpartition("[")[2])}
        computed = (each for each in node.aliases if self._lineage.of_id(each.id) != each.name)
        return {each.name for each in computed if not each.expression.startswith(HIDDEN)}

    def _stored(self, node: Node) -> _Rows | None:
        """Recognize records that the transform has collected or checkpointed."""
        names = {name for name, _ in ATTRIBUTE.findall(node.arguments)}
        if node.name not in ("LogicalRDD", "LocalRelation") or not names >= POSITION or "<empty>" in node.arguments:
            return None
        # Anything may have happened to them.
        self.traits.is_opaque = self.traits.joins = self.traits.has_unmarked_join = True
        self._lineage.add_records(node)
        return _Rows()

    def _unary(self, node: Node, rows: _Rows) -> _Rows:
        name, traits = node.name, self.traits
        traits.reorders |= rows.keys is None and name in _REORDERING
        if _REGAINED in node.arguments:
            below = {each.name for each in node.walk() if not each.is_carrier}
            traits.has_unmarked_join |= traits.joins and bool(below & {"Join", "LateralJoin"})
            traits.reorders |= "Union" in below
        if name == "Filter":
            return rows if rows.keys else self._selected(rows, node)
        if name in _FUNCTIONS:
            self._lineage.add_by_name(node, node.children[0])
        elif name in _GENERATORS:
            traits.generates |= rows.keys is None
        elif name == "Window":
            keys = map(items, _WINDOW_KEYS.findall(node.arguments))
            if id(node) in self._used and not all(self._is_local(rows, each) for each in keys):
                raise Refusal(refusals.WINDOW)
        elif name in _GROUPS:
            if not self._is_local(rows, items(node.arguments.partition("]")[0])):
                raise Refusal(refusals.AGGREGATE)
            self._lineage.add_by_name(node, node.children[0])
        elif name in ("Deduplicate", "Distinct"):
            return self._distinct(node, rows)
        elif name not in _TRANSPARENT | _SHUFFLES:
            raise Refusal(refusals.unknown(name))
        return rows

    def _selected(self, rows: _Rows, node: Node) -> _Rows:
        condition = _Filter(
            self._lineage.of(node.arguments), frozenset(map(self._lineage.of_id, ids_in(node.arguments)))
        )
        return replace(rows, filters=rows.filters | {condition})

    def _is_local(self, rows: _Rows, ids: list[str]) -> bool:
        """Return whether groups by these columns lie within one record, or within one key of a lookup."""
        if rows.keys is None:
            return self._lineage.has_position(ids)
        return all(any(self._is_key(rows, key, each) for each in ids) for key in rows.keys)

    def _is_key(self, rows: _Rows, key: str, number: str) -> bool:
        origins = {key, *map(self._lineage.of_id, (rows.keys or {})[key])}
        return self._lineage.of_id(number) in origins

    def _distinct(self, node: Node, rows: _Rows) -> _Rows:
        columns = node.children[0].columns
        keys = ids_in(node.arguments) if node.name == "Deduplicate" else columns
        # Spark 4.0 also passes hidden columns through.
        hidden = {number for name, number in ATTRIBUTE.findall(node.children[0].arguments) if name.startswith(HIDDEN)}
        is_whole_row = {*keys} - hidden == {*columns} - hidden
        if self._is_local(rows, keys):
            if rows.keys is None and is_whole_row and self._is_defeated({*keys} - hidden):
                raise Refusal(refusals.DEDUPLICATION)
            return rows
        if rows.keys is not None or not keys or not is_whole_row:
            raise Refusal(refusals.DEDUPLICATION)
        return self._lookup(rows, keys)

    def _is_defeated(self, keys: set[str]) -> bool:
        """Return whether the position makes every row distinct, although the author meant to compare values."""
        traits = self.traits
        has_several = self._source.value.may_give_several_rows or traits.generates or traits.unites or traits.joins
        has_values = not {*map(self._lineage.of_id, keys)} <= NUMBERED_POSITION
        return has_values and not (has_several and self._lineage.added.isdisjoint(keys))

    def _lookup(self, rows: _Rows, ids: list[str]) -> _Rows:
        keys = {self._lineage.of_id(each): frozenset({each}) for each in ids}
        # A condition on the keys alone selects the same keys in every batch.
        filters = frozenset(each for each in rows.filters if not each.origins <= keys.keys())
        self.traits.is_opaque = True
        return _Rows(filters, keys)

    def _with_equal(self, rows: _Rows, pairs: list[tuple[str, str]]) -> _Rows:
        assert rows.keys is not None
        keys = {key: ids | {b for a, b in pairs if self._is_key(rows, key, a)} for key, ids in rows.keys.items()}
        return replace(rows, keys=keys)

    def _set_operation(self, node: Node, inputs: list[_Rows | None]) -> _Rows:
        """Rows of reference data in a union have no position, so the writer refuses them."""
        branches = [each for each in inputs if each]
        if any(each.keys is not None for each in branches):
            raise Refusal(refusals.DEDUPLICATION)
        if node.name != "Union" and not self._compares_within_records(node.children[0]):
            raise Refusal(refusals.JOIN)
        if inputs[0] is None:
            self._lineage.add_by_name(node.children[0], node.children[-1])
        self.traits.unites |= node.name == "Union" and len(branches) > 1
        self.traits.reorders |= node.name != "Union"
        shared = frozenset[_Filter].intersection(*(each.filters for each in branches))
        return _Rows(shared | {_combined(node.name, branches)})

    def _compares_within_records(self, rows: Node) -> bool:
        """A position that ratchet has added counts only beside all source columns, as in `orders.subtract(valid)`."""
        ids = {*rows.columns}
        names = {name for node in rows.walk() for name, number in ATTRIBUTE.findall(node.arguments) if number in ids}
        is_whole = {column.name for column in self._source.columns} <= names
        return self._lineage.has_position(ids) and (is_whole or self._lineage.added.isdisjoint(ids))

    def _join(self, node: Node, left: _Rows | None, right: _Rows | None) -> _Rows:
        kind, _, condition = node.arguments.partition(", ")
        pairs = [*equalities(condition)]
        if left and right:
            return self._join_records(node, kind, pairs, left, right)
        rows = left or right
        assert rows is not None
        if node.is_carrier:
            return rows
        if right and kind == "LeftSemi" and pairs and right.keys is None:
            own = {number for each in node.children[1].walk() for number in ids_in(each.arguments)}
            return self._with_equal(self._lookup(right, [*own & {*ids_in(condition)}]), pairs)
        keeps_unmatched = kind in (("RightOuter", "FullOuter") if left else ("LeftOuter", "FullOuter"))
        # A later filter may remove the unmatched rows. Otherwise the writer refuses them, as they have no position.
        if (keeps_unmatched and (rows.keys or id(node) not in self._filtered)) or (right and kind == "LeftAnti"):
            raise Refusal(refusals.UNMATCHED)
        if rows.keys is not None:
            return self._with_equal(rows, pairs)
        self._note_join(node, kind)
        is_filter = kind not in ("LeftOuter", "RightOuter")
        return self._selected(rows, node) if is_filter else rows

    def _join_records(self, node: Node, kind: str, pairs: list[tuple[str, str]], left: _Rows, right: _Rows) -> _Rows:
        origin = self._lineage.of_id
        if left.keys is None and right.keys is None:
            if not self._lineage.has_position(a for a, b in pairs if origin(a) == origin(b) and a != b):
                raise Refusal(refusals.JOIN)
            self.traits.unites |= self.traits.generates
            self.traits.reorders = True
            return _Rows(left.filters | {_combined(kind, [right])})
        rows, lookup, outer = (left, right, "LeftOuter") if left.keys is None else (right, left, "RightOuter")
        is_joined = all(
            any(origin(a) == key and self._is_key(lookup, key, b) for a, b in pairs) for key in lookup.keys or ()
        )
        keeps_records = kind in ("Inner", outer) or (rows is left and kind in ("LeftSemi", "LeftAnti"))
        # Otherwise another record could decide whether a record's key is in the lookup.
        if rows.keys is not None or not (is_joined and keeps_records and lookup.filters <= rows.filters):
            raise Refusal(refusals.JOIN)
        self._note_join(node, kind)
        return rows if kind == outer else self._selected(rows, node)

    def _note_join(self, node: Node, kind: str) -> None:
        if kind in ("LeftSemi", "LeftAnti"):
            self.traits.reorders |= self.traits.generates
        else:
            self.traits.joins = True
            self.traits.has_unmarked_join |= not any(f" AS {MATCH}#" in each.arguments for each in node.children)


def _combined(operation: str, inputs: list[_Rows]) -> _Filter:
    return _Filter(f"{operation} {[sorted(each.condition for each in rows.filters) for rows in inputs]}")
