"""A preview says so if Python imports the project's packages from another copy."""

from ratchet import Append, Json, Pipeline, Topic
from ratchet.commands.local_code import warn_if_shadowed


def test_another_copy_is_named_until_the_path_is_corrected(tmp_path, monkeypatch, capsys):
    sinks = [Append("t", columns="n int")]
    spec = Pipeline(name="p", source=Topic("t", value=Json("n int")), transform="levies.fee:apply", sinks=sinks)
    for copy in ("deployed", "branch"):
        (tmp_path / copy / "levies").mkdir(parents=True)
        (tmp_path / copy / "levies/__init__.py").touch()
    monkeypatch.chdir(tmp_path / "branch")
    monkeypatch.syspath_prepend(tmp_path / "deployed")
    warn_if_shadowed(spec)
    assert f"add {tmp_path / 'branch'} to PYTHONPATH" in capsys.readouterr().err
    monkeypatch.syspath_prepend(tmp_path / "branch")
    warn_if_shadowed(spec)
    assert capsys.readouterr().err == ""
