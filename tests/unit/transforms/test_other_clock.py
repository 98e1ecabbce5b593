"""The probe's copies of a transform see another time, and leave the user's modules as they are."""

import time
from datetime import date
from importlib import import_module
from textwrap import dedent
from unittest.mock import Mock
from uuid import uuid4

import pytest

from ratchet.transforms.other_clock import with_other_clocks


@pytest.fixture
def project(tmp_path, monkeypatch):
    def write(job, helper=""):
        home = tmp_path / f"jobs_{uuid4().hex[:8]}"
        home.mkdir()
        for name, text in {"__init__": "", "job": job, "helper": helper}.items():
            (home / f"{name}.py").write_text(dedent(text).replace("JOBS", home.name))
        monkeypatch.syspath_prepend(tmp_path)
        return import_module(f"{home.name}.job")

    return write


def copies(job):
    return with_other_clocks(f"{job.__name__}:transform")


DATES = "from datetime import date\nYEAR = date.today().year\ndef year(): return date.today().year"


@pytest.mark.parametrize(
    "job",
    [
        "from .helper import YEAR as Y\ndef transform(): return Y",
        "from .helper import *\ndef transform(): return year()",
        "import JOBS.helper\ndef transform(): return JOBS.helper.YEAR",
        "def transform():\n from JOBS import helper as h\n return h.year()",
        "from functools import partial\nfrom .helper import YEAR\ntransform = partial(int, YEAR)",
        "from .helper import year\nS = {}\nS.update(y=year())\ndef transform(): return S['y']",
        "from .helper import year\nY = 0\ndef init():\n global Y\n Y = year()\ninit()\ndef transform(): return Y",
        "from .helper import year\nclass Job:\n def __call__(self): return year()\ntransform = Job()",
        "from time import strftime as text\ndef transform(): return int(text('%Y'))",
        "import time as t\ndef transform(): return t.gmtime(t.time_ns() // 10**9).tm_year",
        "import pandas as pd\ndef transform(): return pd.to_datetime('today').year",
    ],
)
def test_copies_see_other_years(project, job):
    job = project(job, DATES)
    earlier, later = copies(job)
    assert earlier() + 39 <= job.transform() == date.today().year <= later() - 99


def test_clock_for_logging_or_other_functions_needs_no_copy(project):
    job = """
        import logging, time
        from .helper import year
        def transform():
            started = time.time()
            elapsed = time.time() - started
            logging.info("%f s in %d", elapsed, year())
        def report(): return time.time()
    """
    assert copies(project(job, DATES)) == []


CACHED = """
    import time
    from .helper import Store, fetch, load_model, put
    MODEL, STORE, STATE = load_model(), Store(), {"rates": {}}
    def transform():
        STORE.values["at"] = STATE["rates"]["at"] = time.time()
        put(time.time())
        return MODEL, fetch()
"""
STORES = """
    import time
    LOADS, TIMES = [], []
    class Store:
        def __init__(self): self.values = {}
    def load_model():
        LOADS.append(1)
        return object()
    def put(moment): TIMES.append(moment)
    def fetch(): return time.time()
"""


def test_copies_share_a_model_but_no_cache(project):
    job = project(CACHED, STORES)
    assert [each()[0] for each in copies(job)] == [job.MODEL] * 2
    assert (job.STORE.values, job.STATE, job.put.__globals__["TIMES"]) == ({}, {"rates": {}}, [])
    assert job.transform()[1] == pytest.approx(time.time(), abs=60)


@pytest.mark.parametrize("fake", [Mock(return_value=7), lambda: 7])
def test_copies_keep_a_mock(project, monkeypatch, fake):
    job = project(CACHED, STORES)
    monkeypatch.setattr(job, "fetch", fake)
    assert [each()[1] for each in copies(job)] == [7, 7]
