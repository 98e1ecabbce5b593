"""The documents against the code: what they name exists, what they list is complete."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

import pytest

from ratchet.errors import SpecError
from ratchet.ledger.schema import metadata
from ratchet.ledger.states import LEGAL_MOVES, State
from ratchet.protocol import commit as commit_module
from ratchet.spec.pipeline import Pipeline

ROOT = Path(__file__).resolve().parents[2]
DOCS = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]
PROTOCOL = ROOT / "docs" / "protocol.md"
LEDGER = ROOT / "docs" / "reference" / "ledger.md"
FENCE = re.compile(r"^```(\w+)(?: (\S+))?\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def blocks(path: Path) -> list[tuple[str, str, str]]:
    """(language, file or "", text) of every code block."""
    return FENCE.findall(path.read_text())


def prose(path: Path) -> list[tuple[int, str]]:
    """(line number, text) of the lines that hold sentences: no code, tables, headings or pictures."""
    text = FENCE.sub(lambda block: "\n" * block[0].count("\n"), path.read_text())
    lines = enumerate(text.splitlines(), start=1)
    return [(n, line) for n, line in lines if line.strip() and not re.match(r"\s*(#|\||!\[|<!--)", line)]


def section(path: Path, heading: str) -> str:
    """The text below a heading, up to the next heading of its kind."""
    level = heading.partition(" ")[0]
    found = re.search(rf"^{re.escape(heading)}\n(.*?)(?=^{level} |\Z)", path.read_text(), re.MULTILINE | re.DOTALL)
    assert found, f"{path.name} has no section {heading!r}"
    return found[1]


def rows(text: str) -> list[list[str]]:
    """The cells of every table row, without the header."""
    lines = [line for line in text.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[2:]]


@cache
def defined_tests() -> set[str]:
    """The name of every test function there is."""
    return {
        name
        for path in (ROOT / "tests").rglob("test_*.py")
        for name in re.findall(r"^ *(?:async )?def (test_\w+)", path.read_text(), re.MULTILINE)
    }


@pytest.mark.parametrize("path", DOCS, ids=lambda p: str(p.relative_to(ROOT)))
def test_every_test_that_is_named_exists(path):
    named = set(re.findall(r"`(test_\w+)`", path.read_text()))
    assert named - defined_tests() == set()


@pytest.mark.parametrize("path", DOCS, ids=lambda p: str(p.relative_to(ROOT)))
def test_every_link_leads_somewhere(path):
    for target in re.findall(r"\]\(([^)\s]+)\)", path.read_text()):
        if re.match(r"https?://", target):
            continue
        file, _, anchor = target.partition("#")
        found = (path.parent / file) if file else path
        assert found.exists(), f"{path.name}: {target}"
        headings = re.findall(r"^#+ (.*)$", found.read_text(), re.MULTILINE) if found.suffix == ".md" else []
        assert not anchor or anchor in {re.sub(r"[^\w -]", "", h).lower().replace(" ", "-") for h in headings}, target


@pytest.mark.parametrize("path", DOCS, ids=lambda p: str(p.relative_to(ROOT)))
def test_every_folder_that_a_table_names_exists(path):
    cells = {cells[0] for cells in rows(path.read_text())}
    named = {folder for cell in cells for folder in re.findall(r"`([\w/]+/[\w/]*)`", cell)}
    assert [folder for folder in sorted(named) if not (ROOT / folder).is_dir()] == []


@pytest.mark.parametrize("path", DOCS, ids=lambda p: str(p.relative_to(ROOT)))
def test_each_line_is_one_sentence(path):
    for number, line in prose(path):
        said = re.sub(r"^\s*(- |\d+\. )", "", re.sub(r"`[^`]*`", "code", line))
        where = f"{path.name}:{number}: {line}"
        assert not re.search(r"[.!?]\s+[A-Z]", said), where
        assert said in ("code", "") or said.endswith((".", ":", "?")), where


@pytest.mark.parametrize("path", DOCS, ids=lambda p: str(p.relative_to(ROOT)))
def test_every_make_target_that_is_named_exists(path):
    makefile = (ROOT / "Makefile").read_text()
    targets = {name for line in re.findall(r"^([a-z][\w -]*):(?!=)", makefile, re.MULTILINE) for name in line.split()}
    text = path.read_text()
    named = set(re.findall(r"`make ([\w-]+)", text)) | set(re.findall(r"^make ([\w-]+)", text, re.MULTILINE))
    assert named - targets == set()


@pytest.mark.parametrize("path", DOCS, ids=lambda p: str(p.relative_to(ROOT)))
def test_the_code_in_the_docs_is_valid_and_its_specs_are_accepted(path):
    for language, file, text in blocks(path):
        if language != "python":
            continue
        code = compile(text, f"{path.name}: {file}", "exec")
        if file.startswith("dags/ratchet_pipelines/"):
            said: dict = {}
            try:
                exec(code, said)
            except SpecError as error:
                pytest.fail(f"{path.name}: {file}: {error}")
            assert isinstance(said["PIPELINE"], Pipeline)
            assert said["PIPELINE"].name == Path(file).stem


def test_the_diagram_of_states_has_the_legal_moves():
    text = section(PROTOCOL, "## States")
    drawn = {(None if a == "[*]" else State(a), State(b)) for a, b in re.findall(r"^ +(\S+) --> (\S+):", text, re.M)}
    assert drawn == LEGAL_MOVES


def test_the_protocol_lists_every_table_of_the_ledger():
    listed = {name.strip("` ") for names, _ in rows(section(LEDGER, "## Ledger tables")) for name in names.split(",")}
    assert listed == {table.name for table in metadata.tables.values()}


def test_the_protocol_has_the_commits_steps():
    steps = re.compile(r"^ *(\d+)\. ", re.MULTILINE)
    written = steps.findall(section(PROTOCOL, "### commit"))
    assert written == steps.findall(commit_module.commit.__doc__)
    in_the_body = re.findall(r"# Step (\d+)", Path(commit_module.__file__).read_text())
    assert sorted(in_the_body, key=int) == written


def test_every_invariant_is_named_with_what_holds_it():
    text = section(PROTOCOL, "## Invariants")
    listed = [cells[0] for cells in rows(text)]
    assert listed == [f"I{n}" for n in range(1, 13)]
    sources = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    markers = re.findall(r"^ *@pytest\.mark\.invariant\((.*)\)", sources, re.MULTILINE)
    assert set(re.findall(r"\w+", " ".join(markers))) == set(listed)
