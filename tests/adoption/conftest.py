import pytest

from .installation import build_wheel, copy_source


@pytest.fixture(scope="session")
def wheel(scratch):
    return build_wheel(copy_source(scratch / "wheel-source"))
