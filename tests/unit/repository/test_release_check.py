"""`make release-check`, with shell commands as its steps in a small repository."""

import os
import re
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests.proof.release import runner, table
from tests.proof.release.__main__ import INTERRUPTED, main
from tests.proof.release.checks import CHECKS, Step
from tests.proof.release.results import FILE, JOURNAL, RETRY_VARIABLE, git, load, save, source_hash

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def root(tmp_path):
    files = {"include/a.py": "1", "requirements.txt": "a==1", ".gitignore": "*.pyc", FILE: "{}", "calls": ""}
    files |= {"pyproject.toml": 'project.version = "1.0"', table.PAGE: (ROOT / table.PAGE).read_text()}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    git(tmp_path, "init", "-q")
    git(tmp_path, "add", ".")
    git(tmp_path, "-c", "user.name=Test", "-c", "user.email=test@example.invalid", "commit", "-qm", "Start")
    return tmp_path


@pytest.fixture
def interruptible():
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


def step(name, command="true", **options):
    return Step(name, f"printf {name} >> calls; {command}", **options)


def calls(root):
    return (root / "calls").read_text()


def row(root, check):
    return re.search(rf"^\| `{check}` \| (.*) \| (.*) \|$", (root / table.PAGE).read_text(), re.M).groups()


def origin(root):
    return re.search(r"^These results are from (.*)", (root / table.PAGE).read_text(), re.M)[1]


def test_hash_covers_only_the_product_and_lock(root):
    hashes = [source_hash(root)]
    (root / "tests").mkdir()
    for name in ("include/a.pyc", table.PAGE, FILE, "tests/test_a.py"):
        (root / name).write_text("changed")
    assert source_hash(root) == hashes[0]
    for name in ("include/a.py", "include/ä.py", "requirements.txt"):
        (root / name).write_text("changed")
        hashes.append(source_hash(root))
    (root / "include/a.py").rename(root / "include/b.py")
    assert len({*hashes, source_hash(root)}) == 5


def test_failures_are_collected_and_retried_on_request(root, capsys):
    broken = "test -e fixed || { echo 'FAILED tests/test_a.py::test_b - why'; exit 1; }"
    checks = {"one": [step("a", broken), step("b")], "two": [step("c", broken)]}
    assert main(root, checks, []) == 1
    output = capsys.readouterr().out
    logs = re.findall(r"failed; see (\S+)\n  FAILED tests/test_a.py::test_b\n", output)
    assert ["why" in (root / log).read_text() for log in logs] == [True, True]
    (root / "fixed").touch()
    assert main(root, checks, []) == 1 and calls(root) == "abc"
    assert row(root, "one") == ("", "**Failed** in step a")
    save(root, {name: replace(result, seconds=600) for name, result in load(root).items()})
    assert main(root, checks, ["--retry"]) == 0 and calls(root) == "abcac"
    assert load(root)["one/a"].seconds >= 600
    assert row(root, "one") == ("", "Passed") and load(root)["one/a"].failed_attempts == 1


def test_retry_after_a_fix_keeps_this_versions_passed_steps(root):
    checks = {"one": [step("a")], "two": [step("b", f'grep 2 include/a.py && test "${RETRY_VARIABLE}"')]}
    assert main(root, checks, []) == 1
    (root / "include/a.py").write_text("2")
    assert main(root, checks, ["--retry"]) == 0 and calls(root) == "abb"
    assert origin(root) == "version 1.0, and those of `one` from an earlier build of it."
    (root / "pyproject.toml").write_text('project.version = "1.1"')
    assert main(root, checks, ["--retry"]) == 0 and calls(root) == "abbab"


@pytest.mark.all
@pytest.mark.parametrize(("output", "failures"), [("", 0), ("FAILED tests/test_a.py::test_b", 1)])
def test_interrupted_run_resumes_and_keeps_its_time(root, interruptible, output, failures):
    interrupt = f"trap 'touch stopped; exit' INT; echo {output}; sleep 0.2; kill -INT {os.getpid()}; sleep 30"
    checks = {"one": [step("a"), step("b", f"test -e stopped || {{ {interrupt}; }}"), step("c")]}
    assert main(root, checks, []) == INTERRUPTED
    assert row(root, "one") == ("", "Incomplete, 1 of 3 steps")
    save(root, load(root) | {"one/b": replace(load(root)["one/b"], seconds=3600)})
    assert main(root, checks, []) == 0 and calls(root) == "abbc"
    assert row(root, "one") == ("", "Passed")
    assert load(root)["one/b"].seconds >= 3600 and load(root)["one/b"].failed_attempts == failures


@pytest.mark.all
@pytest.mark.parametrize("trap", ["", 'trap "" TERM;'], ids=["ordinary", "ignores-sigterm"])
def test_interruption_ends_processes_in_other_sessions(root, interruptible, monkeypatch, trap):
    monkeypatch.setattr(runner, "SHUTDOWN_SECONDS", 0.5)
    worker = f"{trap} echo $$ > pid; sleep 0.2; kill -INT {os.getpid()}; exec sleep 60"
    assert main(root, {"one": [step("a", f"setsid sh -c '{worker}' & wait")]}, []) == INTERRUPTED
    running = {each.pid for each in psutil.process_iter(["status"]) if each.info["status"] != psutil.STATUS_ZOMBIE}
    assert int((root / "pid").read_text()) not in running


def test_page_says_which_version_was_checked(root):
    checks = {"one": [step("a")], "two": [step("b")]}
    assert main(root, checks, ["--table"]) == 1 and row(root, "one") == ("", "Not run")
    main(root, checks, [])
    assert origin(root) == "version 1.0."
    (root / "include/a.py").write_text("2")
    (root / "pyproject.toml").write_text('project.version = "1.1"')
    assert main(root, checks, ["--checks", "two"]) == 1 and calls(root) == "abb"
    assert (origin(root), row(root, "one")) == ("version 1.1.", ("", "Not run"))
    assert main(root, checks, []) == 0 and calls(root) == "abba"
    assert main(root, checks | {"two": [step("b", "echo more")]}, ["--table"]) == 1


def test_result_of_a_changing_source_is_discarded(root):
    with pytest.raises(SystemExit, match="The source changed during one/a"):
        main(root, {"one": [step("a", "echo 2 > include/a.py")]}, [])
    assert load(root) == {}


def test_step_without_its_first_figure_fails(root):
    figures = {"rows": r"(\d+) rows", "skipped": r"(\d+) skipped"}
    steps = [step("a", "echo 7 rows", figures=figures), step("b", "echo 7 skipped", figures=figures)]
    assert main(root, {"one": steps}, []) == 1
    assert row(root, "one")[1] == "**Failed** in step b"


def test_figures_and_coverage_combine_the_steps(root, monkeypatch):
    monkeypatch.setenv("POINT", "9")
    command = "echo 7 rows; echo 1,200$POINT rows; echo 'Never exercised: void; {}'"
    steps = [step(name, command.format(name), figures={"rows": r"([\d,]+) rows"}) for name in "ab"]
    assert main(root, {"one": steps}, []) == 1
    assert row(root, "one") == ("2,400 rows", "**Failed** to exercise void")


def test_unknown_check_is_refused(root, capsys):
    with pytest.raises(SystemExit):
        main(root, {"one": [step("a")]}, ["--checks", "one,uno"])
    assert "no check 'uno'. Choose from one." in capsys.readouterr().err and not calls(root)


def test_steps_name_existing_targets_and_modules():
    for each in (each for steps in CHECKS.values() for each in steps):
        target, module = re.search(r"make (\S+)|-m (\S+)", each.command).groups()
        if target:
            assert f"\n{target}:" in (ROOT / "Makefile").read_text()
        else:
            assert ROOT.joinpath(*module.split("."), "__main__.py").exists()


@pytest.mark.all
@pytest.mark.parametrize("workers", ["0", "1"])
def test_journal_repeats_only_unfinished_tests_and_changed_modules(root, workers):
    test = "def test_{0}():\n    with open('calls', 'a') as file: file.write('{0}')\n"
    (root / "test_one.py").write_text(test.format("a"))
    (root / "test_two.py").write_text(test.format("b") + "    open('fixed').close()\n" + test.format("c"))
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-n", workers]
    command += ["-p", "tests.proof.release.journal", f"--journal={JOURNAL}"]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PATH": os.environ["PATH"]}

    def run(checkout, *arguments):
        (checkout / "calls").write_text("")
        result = subprocess.run([*command, *arguments], cwd=checkout, env=env, capture_output=True, text=True)
        counts = re.findall(CHECKS["test-all"][0].figures["tests"], result.stdout, re.M)
        assert counts, result.stdout + result.stderr
        assert ("FileNotFoundError" in result.stdout.partition("= FAILURES =")[0]) == bool(result.returncode)
        return result.returncode, calls(checkout), int(counts[0])

    assert run(root, "--setup-only") == (0, "", 0)
    assert run(root) == (1, "abc", 1)
    assert run(root) == (1, "b", 1)
    assert run(root) == (1, "bc", 1)
    (root / "test_two.py").write_text((root / "test_two.py").read_text() + "    pass\n")
    assert run(root) == (1, "bc", 1)
    (root / "fixed").touch()
    assert run(root) == (0, "b", 3)
    git(root, "add", ".")
    git(root, "-c", "user.name=Test", "-c", "user.email=test@example.invalid", "commit", "-qm", "Record")
    git(root, "clone", "-q", ".", "clone")
    clone = root / "clone"
    assert run(clone) == (0, "", 3)
    (clone / "test_one.py").write_text(test.format("a") + "    pass\n")
    assert run(clone) == (0, "a", 3)
    (clone / "include/a.py").write_text("2")
    assert run(clone, "-k", "test_b") == (0, "b", 1)
    assert run(clone) == (0, "abc", 3)
    env[RETRY_VARIABLE] = "1"
    (clone / "include/a.py").write_text("3")
    (clone / "test_one.py").write_text(test.format("a"))
    assert run(clone) == (0, "a", 3)
    output = subprocess.check_output(command, cwd=clone, env=env, text=True)
    assert re.findall(CHECKS["test-all"][0].figures["passed on an earlier build"], output, re.M) == ["2"]
    (clone / "pyproject.toml").write_text('project.version = "1.1"')
    assert run(clone) == (0, "bc", 3)
