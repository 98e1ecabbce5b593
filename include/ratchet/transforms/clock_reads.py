"""Finds the statements through which the clock can reach a transform, and compiles them for another clock.

A symbol is a module's name and a global name, as in `jobs.orders.TODAY`.
"""

from __future__ import annotations
import __future__

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property, lru_cache
from pathlib import Path
from types import CodeType

from ratchet.spec import code

CLOCK, COPY = "_ratchet_clock", "_ratchet_copy"
"""The names by which compiled statements refer to their `OtherClock`. Only the first marks a reading."""
CALENDAR = ("now", "today", "utcnow")
_TIME = {f"time.{name}" for name in ("time", "time_ns", "strftime", "gmtime", "localtime", "ctime", "asctime")}
_CHANCE = ("uuid1", "uuid4")
"""An id that is drawn on import also differs between attempts, which shows when its statement runs again."""
_PARSERS = ("Timestamp", "to_datetime", "datetime64")
_LOGGING = ("print", "debug", "info", "warning", "error", "exception", "critical")
_FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True, eq=False)
class Statement:
    """A top-level statement, with the symbols that it sets or changes, and those that can affect what it does."""

    node: ast.Module
    file: Path
    flags: int
    binds: frozenset[str]
    uses: frozenset[str]

    @cached_property
    def compiled(self) -> CodeType:
        return compile(ast.fix_missing_locations(self.node), self.file, "exec", self.flags, dont_inherit=True)


def timed_statements(module: str, name: str) -> dict[str, list[Statement]]:
    """Return the user's modules that a function uses, each with its statements that pass the clock on to it."""
    modules: dict[str, tuple[Statement, ...] | None] = {}
    pending, seen, reached = [f"{module}.{name}"], set[str](), set[Statement]()
    while pending:
        if (symbol := pending.pop()) in seen:
            continue
        seen.add(symbol)
        if (owner := symbol.rpartition(".")[0]) not in modules:
            file = code.local_file(owner, module) if owner else None
            modules[owner] = _statements(owner, file, file.read_bytes()) if file and _is_source(file) else None
        for statement in (each for each in modules[owner] or () if symbol in each.binds):
            reached.add(statement)
            pending += statement.uses | statement.binds
    timed = {CLOCK}
    while more := {symbol for each in reached if each.uses & timed for symbol in each.binds} - timed:
        timed |= more
    return {
        owner: [each for each in statements if each in reached and each.binds & timed]
        for owner, statements in modules.items()
        if statements is not None
    }


def _is_source(file: Path) -> bool:
    return file.suffix == ".py" and file.is_file()


@lru_cache(maxsize=256)
def _statements(module: str, file: Path, source: bytes) -> tuple[Statement, ...]:
    try:
        tree = ast.parse(source)
    except SyntaxError:
        return ()
    rewriter = _Rewriter(module, module if file.stem == "__init__" else module.rpartition(".")[0], tree)
    flags = __future__.annotations.compiler_flag if "__future__.annotations" in rewriter.imports.values() else 0
    statements: list[Statement] = []
    for original in (part for each in tree.body for part in _split(each)):
        binds = {f"{module}.{name}" for name in _bound_names(original)}
        node = rewriter.visit(ast.Module([original], []))
        uses = {symbol for each in _effective_nodes(node) for symbol in rewriter.symbols(each)}
        statements.append(Statement(node, file, flags, frozenset(binds), frozenset(uses)))
    used = {symbol.rpartition(".")[2] for each in statements for symbol in each.uses}
    for star in rewriter.stars:
        for name in used:
            node = ast.parse(f"{name} = {COPY}.module({star!r}).{name}")
            statements.insert(
                0, Statement(node, file, 0, frozenset({f"{module}.{name}"}), frozenset({f"{star}.{name}"}))
            )
    return tuple(statements)


def _split(statement: ast.stmt) -> list[ast.stmt]:
    """Give each imported name a statement of its own."""
    if isinstance(statement, ast.ImportFrom):
        return [ast.ImportFrom(statement.module, [each], statement.level) for each in statement.names]
    return [ast.Import([each]) for each in statement.names] if isinstance(statement, ast.Import) else [statement]


class _Rewriter(ast.NodeTransformer):
    """Passes each clock function and each import through the `OtherClock`."""

    def __init__(self, module: str, package: str, tree: ast.Module) -> None:
        self._module, self._package = module, package
        nodes = (each for each in ast.walk(tree) if isinstance(each, ast.Import | ast.ImportFrom))
        pairs = [pair for node in nodes for pair in self._imported(node)]
        self.imports = {name: target for name, target in pairs if name != "*"}
        self.stars = [target.removesuffix(".*") for name, target in pairs if name == "*"]

    def _imported(self, node: ast.Import | ast.ImportFrom) -> Iterator[tuple[str, str]]:
        for alias in node.names:
            if isinstance(node, ast.ImportFrom):
                yield alias.asname or alias.name, f"{code.imported_module(node, self._package)}.{alias.name}"
            else:
                top = alias.name.partition(".")[0]
                yield (alias.asname, alias.name) if alias.asname else (top, top)

    def _target(self, node: ast.AST) -> str:
        """Return the full name of an imported object or of its attribute, and otherwise ""."""
        if isinstance(node, ast.Attribute):
            return f"{owner}.{node.attr}" if (owner := self._target(node.value)) else ""
        return self.imports.get(node.id, "") if isinstance(node, ast.Name) else ""

    def symbols(self, node: ast.AST) -> Iterator[str]:
        if isinstance(node, ast.Name):
            yield CLOCK if node.id == CLOCK else f"{self._module}.{node.id}"
        if target := self._target(node):
            yield target

    def visit_Import(self, node: ast.Import | ast.ImportFrom) -> list[ast.stmt]:
        lines: list[str] = []
        for name, target in (each for each in self._imported(node) if each[0] != "*"):
            owner, dot, last = target.rpartition(".") if isinstance(node, ast.ImportFrom) else (target, "", "")
            lines.append(f"{name} = {COPY}.module({owner!r}){dot}{last}")
        return [node, *ast.parse("\n".join(lines)).body]

    visit_ImportFrom = visit_Import  # noqa: N815

    def visit_Name(self, node: ast.Name | ast.Attribute) -> ast.AST:
        target = self._target(node)
        last = node.attr if isinstance(node, ast.Attribute) else target.rpartition(".")[2]
        is_clock = target in _TIME or last in (*CALENDAR, *_CHANCE)
        self.generic_visit(node)
        if isinstance(node.ctx, ast.Load) and (is_clock or target == "time.sleep"):
            return _call(CLOCK if is_clock else COPY, "function", node)
        return node

    visit_Attribute = visit_Name  # noqa: N815

    def visit_Call(self, node: ast.Call) -> ast.AST:
        is_now = any(isinstance(each, ast.Constant) and each.value in CALENDAR for each in node.args[:1])
        self.generic_visit(node)
        return _call(CLOCK, "shifted", node) if is_now and _last_name(node.func) in _PARSERS else node


def _call(owner: str, method: str, argument: ast.expr) -> ast.AST:
    function = ast.Attribute(ast.Name(owner, ast.Load()), method, ast.Load())
    return ast.copy_location(ast.Call(function, [argument], []), argument)


def _last_name(node: ast.expr) -> str | None:
    return getattr(node, "attr", None) or getattr(node, "id", None)


def _bound_names(node: ast.AST) -> Iterator[str]:
    """Include the object that a statement may change, as `DAYS.append(…)` does."""
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            yield node.name
            yield from (name for each in ast.walk(node) if isinstance(each, ast.Global) for name in each.names)
        case ast.alias():
            yield node.asname or node.name.partition(".")[0]
        case ast.Name(ctx=ast.Store()) | ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()) | ast.Expr():
            root: object = None if _is_logging(node) else node
            while isinstance(root, ast.AST) and not isinstance(root, ast.Name):
                root = getattr(root, "func", None) or getattr(root, "value", None)
            yield from [root.id] if isinstance(root, ast.Name) else []
        case _:
            yield from (name for child in ast.iter_child_nodes(node) for name in _bound_names(child))


def _is_logging(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and _last_name(node.value.func) in _LOGGING


def _effective_nodes(statement: ast.AST) -> list[ast.AST]:
    """Omit logging, and the local variables that serve only for it, such as the start of a timer."""
    ignored = set(filter(_is_logging, ast.walk(statement)))
    functions = (each for each in ast.walk(statement) if isinstance(each, _FUNCTIONS))
    assignments = {each for function in functions for each in ast.walk(function) if isinstance(each, ast.Assign)}
    while True:
        nodes = [statement]
        for node in nodes:
            nodes += (child for child in ast.iter_child_nodes(node) if child not in ignored)
        needed = {each.id for each in nodes if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)}
        needed |= {name for each in nodes if isinstance(each, ast.Global) for name in each.names}
        unused = {
            each
            for each in assignments - ignored
            if all(isinstance(target, ast.Name) and target.id not in needed for target in each.targets)
        }
        if not unused:
            return nodes
        ignored |= unused
