"""An Arrow transform that reads Python's clock is refused, and the test leaves everything else on the real time."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from datetime import date
from importlib import import_module
from textwrap import dedent
from types import ModuleType
from unittest.mock import Mock
from uuid import uuid4

import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.errors import BatchDependent, SpecError
from ratchet.testing import run
from ratchet.transforms.shifted_clock import SHIFTS, shifted_clock

TRANSFORM = """
import pyarrow as pa
def transform(table: pa.Table):
    return {"rows": table.append_column("value", pa.repeat(value(), len(table)))}
"""
FUNCTION = "from datetime import date\ndef year(): return date.today().year"
DATES = f"{FUNCTION}\nYEAR = year()"


@pytest.fixture
def project(tmp_path, monkeypatch):
    def write(job):
        helper = DATES if "YEAR" in job else FUNCTION
        home = tmp_path / f"jobs_{uuid4().hex[:8]}"
        home.mkdir()
        for name, text in {"__init__": "", "job": dedent(job) + TRANSFORM, "helper": dedent(helper)}.items():
            (home / f"{name}.py").write_text(text.replace("JOBS", home.name))
        monkeypatch.syspath_prepend(tmp_path)
        return import_module(f"{home.name}.job")

    return write


@pytest.fixture
def library(monkeypatch):
    """A module that stays loaded, as an installed one does."""

    def install(text):
        monkeypatch.setitem(sys.modules, "rates_client", module := ModuleType("rates_client"))
        exec(dedent(text), vars(module))
        return module

    return install


@pytest.fixture
def as_in_a_job(monkeypatch):
    monkeypatch.setattr(sys.modules[run.__module__], "IN_TEST", ContextVar("unused"))


def loaded(job):
    source, sinks = Topic("t", value=Json("a int")), [Append("rows", columns="value bigint")]
    spec = Pipeline(name="p", source=source, transform=f"{job.__name__}:transform", sinks=sinks)
    return [row["value"] for row in run(spec, [{"a": 1}, {"a": 2}])["rows"]]


@pytest.mark.parametrize(
    "job",
    [
        "from .helper import YEAR as Y\ndef value(): return Y",
        "from .helper import *\ndef value(): return year()",
        "from .helper import year\nS = {}\nS.update(y=year())\ndef value(): return S['y']",
        "from time import strftime as text\ndef value(): return int(text('%Y'))",
        "import time as t\ndef value(): return t.gmtime(t.time_ns() // 10**9).tm_year",
        "import pandas as pd\ndef value(): return pd.to_datetime('today').year",
        "import datetime as d\ndef value(): return getattr(d.date, 'to' + 'day')().year",
        "from concurrent.futures import ThreadPoolExecutor as P\nfrom .helper import year\n"
        "def value():\n with P() as pool: return pool.submit(year).result()",
        "from dateutil.parser import parse\ndef value(): return parse('Mar 5 10:30').year",
    ],
)
def test_year_of_the_clock_is_refused(project, job):
    job = project(job)
    with pytest.raises(BatchDependent, match="another value of 'value' when it runs again. Use _txn_time"):
        loaded(job)
    assert job.value() == date.today().year and sys.modules[job.__name__] is job


@pytest.mark.parametrize(
    "job",
    [
        "from functools import cache\nfrom .helper import year\nvalue = cache(year)",
        "def value():\n from JOBS import helper as h\n return h.YEAR",
        "from uuid import uuid4\nRUN = uuid4().int % 2**60\ndef value(): return RUN",
        f"import time\nfrom .helper import year as value\nassert abs(time.time() - {time.time()}) < 10**6, 'login'",
    ],
    ids=["cached", "imported late", "drawn on import", "login on import"],
)
def test_job_refuses_what_a_module_keeps(project, as_in_a_job, job):
    with pytest.raises(BatchDependent, match="when it runs again"):
        loaded(project(job))


def test_module_that_cannot_be_imported_twice_is_refused(project, library, as_in_a_job):
    library("names = []")
    registration = "from rates_client import names\n{}\nnames.append('fee')\ndef value(): return 7"
    with pytest.raises(SpecError, match="AssertionError: registered.*let its top-level code run twice"):
        loaded(project(registration.format("assert 'fee' not in names, 'registered'")))
    assert loaded(project(registration.format(""))) == [7, 7]


def test_library_that_is_first_imported_under_the_shift_reads_the_real_time(project, tmp_path):
    (tmp_path / f"{(name := f'library_{uuid4().hex}')}.py").write_text(DATES)
    job = project(f"def value():\n import {name}\n return {name}.YEAR")
    with shifted_clock({job.__package__}, SHIFTS[0]):
        job.value()
    assert job.value() == date.today().year


def test_patched_method_and_constant_are_kept(project, library, monkeypatch):
    client = library("calls = []")
    job = """
        from rates_client import calls
        URL = "production"
        class Client:
            def rate(self): calls.append(URL)
        def value(): return calls.append(URL) or Client().rate()
    """
    job = project(job)
    monkeypatch.setattr(job, "URL", "test")
    monkeypatch.setattr(job.Client, "rate", lambda _: 7)
    assert loaded(job) == [7, 7] and {*client.calls} == {"test"}


def test_clock_may_time_and_log(project):
    job = """
        import logging, time
        def value():
            started = time.time()
            logging.info("took %f s", time.time() - started)
            return 7
    """
    assert loaded(project(job)) == [7, 7]


def test_login_that_fails_at_another_time_proves_nothing(project):
    job = f"""
        import time
        def value():
            assert abs(time.time() - {time.time()}) < 3600, "the signature has expired"
            return 7
    """
    assert loaded(project(job)) == [7, 7]


def test_cache_of_a_library_still_expires(project, library):
    client = library("""
        import time
        expires = 0
        def rate():
            global expires
            expires = expires if time.time() < expires else time.time() + 300
            return 7
    """)
    assert loaded(project("from rates_client import rate as value")) == [7, 7]
    assert client.expires <= time.time() + 300


def test_rate_limit_of_a_library_does_not_wait_for_years(project, library):
    library("""
        import time
        last = 0
        def rate():
            global last
            time.sleep(max(0, last + 0.001 - time.time()))
            last = time.time()
            return 7
    """)
    assert loaded(project("from rates_client import rate as value")) == [7, 7]


@pytest.mark.parametrize("fake", [Mock(return_value=7), lambda: 7])
def test_mock_is_kept(project, library, monkeypatch, fake):
    client = library("calls = []\ndef rate(): calls.append(1); return 1")
    job = project("from .helper import YEAR\nfrom rates_client import rate as value")
    monkeypatch.setattr(job, "value", fake)
    assert loaded(job) == [7, 7] and client.calls == []


@pytest.mark.parametrize("shift", SHIFTS)
def test_running_threads_keep_the_real_time(project, shift):
    job, year = project("from .helper import year as value"), date.today().year
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with shifted_clock({job.__package__}, shift):
            assert abs(job.value() - year) >= 39
            assert pool.submit(job.value).result() == year
