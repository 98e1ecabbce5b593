"""Inspects the plan of a DataFrame transform, in the text form that both classic and Connect sessions offer."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import reduce
from itertools import takewhile

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame

from ratchet.spark.explain import explain
from ratchet.spark.failure import is_of_the_engine

_SECTIONS = re.compile(r"^== (?:Analyzed|Optimized) Logical Plan ==$", re.MULTILINE)
_NODE = re.compile(r"^([ :]*[+:]- |)[!']?([A-Z]\w*)(.*)$", re.MULTILINE)
_INCOMPLETE = re.compile(r"\.\.\. [\d,]+ more (?:field|character)|Truncated plan of|LogicalRDD|ExternalRDD")
_BY_RECORD = re.compile(r"\b_offset#\d+L(?:,|$)")
"""The offset as a key of a group, and not of a sort order."""

_BATCH = "so its result depends on the batch."
_DEDUPLICATION = (
    f"The transform uses dropDuplicates or distinct on the records, {_BATCH} "
    "Use a First sink, which removes duplicates across all transactions."
)
_WINDOW = (
    f"The transform uses a window function across records, {_BATCH} "
    "Use a First or Upsert sink for one row per key, or put the window function in a view over the sink."
)
_AGGREGATE = f"The transform aggregates across records, {_BATCH} Use an Accumulate sink, or a view over the sink."
_LIMIT = (
    f"The transform uses limit, offset or sample on the records, {_BATCH} "
    "Filter on the records' own columns, or set max_records to limit the size of a transaction."
)
_FUNCTIONS = {
    "current_timestamp|current_date|current_time|localtimestamp|curdate|now": "Use the column _txn_time.",
    "rand|randn|random|randstr|uuid|shuffle|monotonically_increasing_id|SPARK_PARTITION_ID": (
        "Derive the value from _partition, _offset and _n, for example with xxhash64."
    ),
}


@dataclass(frozen=True)
class _Node:
    depth: int
    name: str
    arguments: str

    @property
    def has_records(self) -> bool:
        """A reference table can have `_offset` too, so it counts only where the plan hides a node's origin."""
        return ("_offset#" if self.name in ("CTERelationRef", "LogicalRDD") else "_txn_time#") in self.arguments


@dataclass(frozen=True)
class QueryPlan:
    analyzed: str
    optimized: str

    @classmethod
    def of(cls, outputs: Iterable[DataFrame]) -> QueryPlan:
        """Plan all outputs in one request, without running them."""
        try:
            query = reduce(lambda a, b: a.union(b), (rows.selectExpr("to_json(struct(*))") for rows in outputs))
            text = explain(query)
        except PySparkException as error:
            if is_of_the_engine(error):
                raise
            # The job meets the same error, and can name its sink.
            text = ""
        _, analyzed, optimized, *_ = *_SECTIONS.split(text, maxsplit=2), "", ""
        return cls(analyzed, optimized)

    def may_evaluate(self, literal: str) -> bool:
        """Return whether an expression with this literal may remain after Spark has pruned unused columns."""
        return not self.optimized or literal in self.optimized or bool(_INCOMPLETE.search(self.optimized))

    @property
    def warnings(self) -> tuple[str, ...]:
        """The operations whose results depend on the batch or the attempt. No message quotes the plan's values."""
        return tuple(dict.fromkeys([*self._batch_warnings(), *self._function_warnings()]))

    def _batch_warnings(self) -> Iterator[str]:
        nodes = [_Node(len(indent), name, arguments) for indent, name, arguments in _NODE.findall(self.analyzed)]
        for index, node in enumerate(nodes[:-1], 1):
            if warning := _warning(node, nodes[index]):
                inputs = takewhile(lambda each, parent=node: each.depth > parent.depth, nodes[index:])
                if any(each.has_records for each in inputs):
                    yield warning

    def _function_warnings(self) -> Iterator[str]:
        for names, alternative in _FUNCTIONS.items():
            # A UDF of the same name is followed by its id.
            for name in re.findall(rf"\b({names})\((?![^()]*\)#)", self.analyzed):
                yield f"The transform calls {name.lower()}(), so a retry or replay can give other values. {alternative}"


def _warning(node: _Node, child: _Node) -> str | None:
    """Return the warning for a node whose input has the records."""
    keys = node.arguments.partition("]")[0]
    match node.name:
        case "Deduplicate" if not _BY_RECORD.search(keys):
            # The distinct values of a few columns, as for a lookup, remove no record.
            is_lookup = child.name == "Project" and child.arguments.count(", ") == keys.count(", ")
            return None if is_lookup else _DEDUPLICATION
        case "Window":
            specs = re.findall(r"windowspecdefinition\((.*?)specifiedwindowframe", node.arguments)
            return None if all(map(_BY_RECORD.search, specs)) else _WINDOW
        case "Aggregate" | "FlatMapGroupsInPandas" | "FlatMapGroupsInArrow" if not _BY_RECORD.search(keys):
            return _AGGREGATE
        case "GlobalLimit" | "Offset" | "Sample":
            return _LIMIT
    return None
