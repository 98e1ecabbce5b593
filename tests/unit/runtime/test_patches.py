"""A patch of another library fails if its target has disappeared."""

import importlib.util
import re
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest

from ratchet import patches
from ratchet.errors import SettingsError
from ratchet.source import kerberos_sasl
from ratchet.spark import engine, workers
from ratchet.spark.execution import environment
from ratchet.spark.shipping import sender
from ratchet.transforms.shifted_clock import SHIFTS, shifted_clock


def execute_again(name):
    """Run a module's class definitions, without replacing the imported module."""
    spec = importlib.util.find_spec(name)
    spec.loader.exec_module(importlib.util.module_from_spec(spec))


PATCHES = {
    "pyspark.core.rdd:CloudPickleSerializer": lambda: sender.send_with_application([]),
    "pyspark.sql.connect.expressions:PythonUDF.to_plan": sender._hook_connect.__wrapped__,
    "pyspark.sql.connect.plan:PythonUDTF.to_plan": sender._hook_connect.__wrapped__,
    "pyspark.sql.connect.plan:PythonDataSource": sender._hook_connect.__wrapped__,
    "pyspark.sql.udf:UserDefinedFunction._create_judf": lambda: sender.send_with_application([]),
    "pyspark.sql.connect.expressions:CommonInlineUserDefinedFunction.to_plan_udf": sender._hook_connect.__wrapped__,
    "pyspark.sql.connect.plan:LogicalPlan._nextPlanId": lambda: engine._open_session("", "p", iter([])),
    **{
        f"pyspark.sql.connect.{name}": lambda: environment._wrap_pyspark.__wrapped__("connect")
        for name in (
            "functions.builtin:_invoke_function",
            "functions.builtin:SQLExpression",
            "catalog:Catalog.cacheTable",
        )
    },
    "pyspark.sql.functions.builtin:_invoke_function": lambda: environment._wrap_pyspark.__wrapped__("classic"),
    "time_machine:Traveller.time_ns": lambda: shifted_clock((), SHIFTS[0]).__enter__(),
    "pyspark.daemon:worker": workers._defer_hangups,
    **{
        f"pyiceberg.catalog.rest:RestCatalog.{name}": lambda: execute_again("ratchet.destinations.iceberg.catalog")
        for name in ("_config_headers", "_init_sigv4", "_create_session")
    },
}


@pytest.fixture(autouse=True)
def quick_metadata(monkeypatch):
    """Listing all distributions takes a second."""
    monkeypatch.setattr(patches.metadata, "packages_distributions", lambda: {"kafka": ["kafka-python"]})


@pytest.mark.parametrize("target", PATCHES)
def test_missing_target_is_named(monkeypatch, target):
    path = target.replace(":", ".")
    owner, _, name = path.rpartition(".")
    monkeypatch.delattr(resolve_name(owner), name)
    with pytest.raises(SettingsError, match=f"needs {re.escape(path)}, which is missing"):
        PATCHES[target]()


@pytest.mark.parametrize(
    ("patch", "name"),
    [
        (engine._leave, "release_session_on_close"),
        (engine._track_commands, "execute_command"),
        (engine._release, "release_session"),
    ],
)
def test_missing_session_attribute(patch, name):
    with pytest.raises(SettingsError, match=name):
        patch(SimpleNamespace(client=SimpleNamespace()))


def test_kerberos_needs_the_state_of_its_base_class(monkeypatch):
    def renamed(self):
        self._is_done = self._is_authenticated = self._context = self._next_token = self.auth_id = None

    monkeypatch.setattr(kerberos_sasl, "register_sasl_mechanism", lambda *args, **kwargs: None)
    assert kerberos_sasl.kerberos_settings(None)["sasl_mechanism"] == "GSSAPI"
    monkeypatch.setattr(kerberos_sasl.SaslMechanismGSSAPI, "__init__", renamed)
    with pytest.raises(SettingsError, match=r"GSSAPI._client_ctx, which is missing from kafka-python 3\."):
        kerberos_sasl.kerberos_settings(None)


def test_replace_changes_only_what_exists():
    owner = SimpleNamespace(a=1)
    patches.replace(owner, "a", 2)
    with pytest.raises(SettingsError):
        patches.replace(owner, "b", 3)
    assert vars(owner) == {"a": 2}
