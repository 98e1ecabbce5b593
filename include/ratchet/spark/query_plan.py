"""The plan of a transform's outputs, as text."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import reduce

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame

from ratchet.spark.explain import explain
from ratchet.spark.failure import is_of_the_engine
from ratchet.spark.plans import refusals
from ratchet.spark.plans.tree import Node, parse

_SECTIONS = re.compile(r"^== (?:Analyzed|Optimized) Logical Plan ==$", re.MULTILINE)
TRUNCATED = re.compile(r"\.\.\. [\d,]+ more (?:field|character)|Truncated plan of")
_OUTPUT = "_ratchet_output_"


@dataclass(frozen=True)
class QueryPlan:
    analyzed: str = ""
    optimized: str = ""
    error: PySparkException | None = None
    """The reason why the plan is empty."""

    @classmethod
    def of(cls, outputs: Iterable[DataFrame]) -> QueryPlan:
        """Plan all outputs in one request, without running them."""
        try:
            text = explain(united(outputs))
        except PySparkException as error:
            if is_of_the_engine(error):
                raise
            return cls(error=error)
        _, analyzed, optimized, *_ = *_SECTIONS.split(text, maxsplit=2), "", ""
        return cls(analyzed, optimized)

    def outputs(self, count: int) -> list[Node]:
        """Return the analyzed plan of each output, or raise Refusal."""
        # The first line is the schema.
        root = parse(self.analyzed.lstrip("\n").partition("\n")[2])
        nodes = {each.name: node for node in (root.walk() if root else ()) for each in node.aliases}
        names = [f"{_OUTPUT}{number}" for number in range(count)]
        if TRUNCATED.search(self.analyzed) or not nodes.keys() >= {*names}:
            raise refusals.Refusal(refusals.UNREADABLE)
        return [nodes[name] for name in names]


def united(outputs: Iterable[DataFrame]) -> DataFrame:
    """Return one query that computes every column of the outputs."""
    rows = (each.selectExpr(f"to_json(struct(*)) as {_OUTPUT}{number}") for number, each in enumerate(outputs))
    return reduce(lambda a, b: a.union(b), rows)
