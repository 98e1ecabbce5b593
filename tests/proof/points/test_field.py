"""Several stacks in one test process."""

from .field import load_specs


def test_specs_have_the_paths_of_the_latest_stack(tmp_path):
    for home in (tmp_path / "first", tmp_path / "second"):
        assert load_specs(home)["direct"].sinks[1].into.name == f"{home}/direct/files"
