"""A try at a slice by spark-submit, through the provider's operator; secrets go by a file, never by an argument."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from airflow.providers.apache import spark as provider
from airflow.providers.apache.spark.operators.spark_submit import SparkSubmitOperator
from packaging.version import Version

from ratchet.airflow.connections import SparkTarget
from ratchet.errors import FAILED_FOR_GOOD, EngineLost, Fenced, Refused, SettingsError, TransformError
from ratchet.extras import require
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database import iam
from ratchet.ledger.fence import read_slice
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_transaction
from ratchet.ledger.work import SliceToken, clause
from ratchet.protocol.failures import recorded_error
from ratchet.spark.servers import Servers
from ratchet.spec import project
from ratchet.spec.code import library_hash

APPLICATION = Path(__file__).parents[1] / "spark" / "process_slice.py"
SECRETS_FILE = "RATCHET_SECRETS_FILE"
"""Names the file, readable by its user alone, that tells the driver the ledger's URL, Kafka's properties and the
connections that the spec's formats name."""
SPARK_JARS = "RATCHET_SPARK_JARS"
"""Spark's Kafka jars, separated by commas, where the connection's extra names none."""
ARCHIVE = "archive"
"""In the connection's extra: the path or URL of the file that `ratchet archive` wrote."""
UNPACKED = "unpacked-archive"
"""In the connection's extra: the directory in which every machine or image has that file's contents."""


def check(target: SparkTarget) -> None:
    """SettingsError if a driver started there could not be told the secrets, or its archive is missing."""
    if "spark-binary" not in target.extra and not shutil.which("spark-submit"):
        require("spark", f"spark-submit is not on PATH, so connection {target.connection!r}")
    archive = str(target.extra.get(ARCHIVE))
    if _uses_archive(target) and ":" not in archive and not Path(archive).is_file():
        raise SettingsError(
            f"connection {target.connection!r}: its archive {archive} does not exist on this worker. "
            "Build it with `ratchet archive`, and give its absolute path."
        )
    if UNPACKED in target.extra and (target.extra.get(ARCHIVE) or not str(target.extra[UNPACKED]).startswith("/")):
        raise SettingsError(
            f"connection {target.connection!r}: {UNPACKED} must be an absolute path, and cannot be combined with "
            f"{ARCHIVE}. Correct the connection's extra."
        )
    if target.cluster_mode and not _is_yarn(target) and "k8s" not in target.url:
        raise SettingsError(
            f"connection {target.connection!r}: deploy-mode cluster is supported only on YARN and Kubernetes. "
            "Use deploy-mode client with this master."
        )
    if target.cluster_mode and not _is_yarn(target) and "secrets-file" not in target.extra:
        raise SettingsError(
            f"connection {target.connection!r}: in deploy-mode cluster the driver cannot see this machine's files; "
            "mount a JSON file with ledger_url and kafka into the driver and put its path into the connection's "
            "extra as secrets-file, or use deploy-mode client"
        )
    if target.url.startswith("k8s") and not find_spec("airflow.providers.cncf"):
        raise SettingsError(
            f"connection {target.connection!r}: a Kubernetes master needs Airflow's Kubernetes provider. "
            "Install apache-airflow-providers-cncf-kubernetes."
        )


class SubmitJob:
    """spark-submit of `ratchet/spark/process_slice.py`; its arguments are the token and nothing else."""

    def __init__(self, target: SparkTarget, token: SliceToken, ledger: Ledger, servers: Servers, context: Any):
        self._target, self._token, self._ledger, self._context = target, token, ledger, context
        self._secrets = {
            "ledger_url": iam.renewed(ledger.url),
            "kafka": servers.kafka,
            "connections": {name: asdict(endpoint) for name, endpoint in servers.endpoints.items()},
        }
        self._operator: SparkSubmitOperator | None = None

    def run(self) -> str:
        """Raises Refused with the reason when the driver voted no, TransformError when another try cannot mend it, else
        what the provider raises.
        """
        token = self._token
        with secrets_file(self._secrets) as path:
            # The driver is our child's child: it inherits this, and no command line shows it.
            os.environ[SECRETS_FILE] = str(path)
            os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
            os.environ["PYTHONPATH"] = _driver_path()
            self._operator = self._compose(path)
            try:
                # Past the guard against operators inside operators, which would warn in every log.
                unguarded = SparkSubmitOperator.execute.__wrapped__  # pyright: ignore[reportFunctionMemberAccess]: functools.wraps
                unguarded(self._operator, self._context)
            except Exception as error:
                raise self._reason() or _final(error) or error from error
        with self._ledger.begin() as conn:
            row = read_slice(conn, token.pipeline, token.txid, token.epoch, token.slice)
        # A pod can succeed without running the driver, for example with the wrong entry point.
        if row.voted_at is None:
            raise self._reason() or EngineLost(
                f"{token.pipeline}: {token}: the Spark driver ended without a result. See its log in the cluster."
            )
        return f"{token}: the submitted Spark job has finished"

    def stop(self) -> None:
        if self._operator is not None:
            self._operator.on_kill()

    def _compose(self, secrets: Path) -> SparkSubmitOperator:
        token, extra = self._token, self._target.extra
        where: dict[str, Any] = {}
        conf = dict(extra.get("conf") or {})
        application = str(APPLICATION)
        if _uses_archive(self._target) or UNPACKED in extra:
            python = f"{extra.get(UNPACKED, './ratchet-env')}/bin/python"
            driver = python if self._target.cluster_mode else sys.executable
            conf = {"spark.pyspark.python": python, "spark.pyspark.driver.python": driver, **conf}
        if _uses_archive(self._target):
            # --archives would replace spark.archives.
            others = conf.pop("spark.archives", None)
            where["archives"] = ",".join(filter(None, [f"{extra[ARCHIVE]}#ratchet-env", others]))
        if self._target.cluster_mode:
            shipped = _is_yarn(self._target)
            where["env_vars"] = {
                SECRETS_FILE: secrets.name if shipped else extra["secrets-file"],
                project.VARIABLE: project.spec_package(),
                "RATCHET_LIBRARY_HASH": library_hash(),
            }
            if UNPACKED in extra:
                application = f"local://{extra[UNPACKED]}/site-packages/ratchet/spark/{APPLICATION.name}"
            # The task holds the lease, so it must wait. A retry needs a new token, so it is left to Airflow.
            if shipped:
                where["files"] = ",".join(filter(None, [str(secrets), conf.pop("spark.files", None)]))
                conf |= {"spark.yarn.submit.waitAppCompletion": "true", "spark.yarn.maxAppAttempts": "1"}
            else:
                conf |= {"spark.kubernetes.submission.waitAppCompletion": "true"}
        operator = SparkSubmitOperator(
            task_id="submit",
            conn_id=self._target.connection,
            application=application,
            application_args=[token.pipeline, *map(str, token.numbers)],
            name=f"{token.pipeline} {token.dotted}",
            jars=extra.get("jars") or os.environ.get(SPARK_JARS),
            py_files=extra.get("py-files"),
            conf=conf,
            **where,
        )
        _disable_reconnection(operator)
        return operator

    def _reason(self) -> Exception | None:
        """Why the ledger says that this try is over; the driver's own words come back this way."""
        token = self._token
        with self._ledger.begin() as conn:
            row = read_transaction(conn, token.pipeline, token.txid, token.revision)
            # A driver in the cluster gives this task neither its output nor its exit status.
            recorded = recorded_error(conn, token) if self._target.cluster_mode else None
        where = f"{token.pipeline}: {token}"
        if row.epoch != token.epoch:
            return Fenced(
                f"{where}: the transaction was restarted (epoch {row.epoch}), so this attempt from epoch "
                f"{token.epoch} is discarded"
            )
        if row.state == State.ABORTED:
            then = "the previous result remains" if row.revision else "the next run retries it"
            return Refused(f"{where} is aborted: {clause(row.reason)}; {then}")
        return recorded


def _disable_reconnection(operator: SparkSubmitOperator) -> None:
    """Make the operator submit a new driver. A saved driver id survives a clear and would answer for another attempt.

    The setting is assigned, because some constructors do not list it and others warn about it.
    """
    release = Version(provider.__version__).release
    if release < (6, 1):
        return
    name = "reconnect_on_retry" if release < (6, 2) else "durable"
    if not hasattr(operator, name):
        raise SettingsError(
            f"SparkSubmitOperator of apache-airflow-providers-apache-spark {provider.__version__} has no setting "
            f"{name!r}, so a retry could attach to an earlier attempt's driver. Install version 6.3.4 of the provider, "
            "or use a Spark Connect connection."
        )
    setattr(operator, name, False)


def _final(error: Exception) -> TransformError | None:
    """What the driver's exit status says; only a driver that is our child's child has one."""
    if f"Error code is: {FAILED_FOR_GOOD}." not in str(error):
        return None
    return TransformError("the Spark job failed with an error that a retry cannot fix. See the driver's output above.")


@contextmanager
def secrets_file(secrets: dict[str, Any]) -> Iterator[Path]:
    """A JSON file that its user alone can read, for as long as the block lasts."""
    with tempfile.TemporaryDirectory(prefix="ratchet-") as directory:
        path = Path(directory, "secrets.json")
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            json.dump(secrets, file)
        yield path


def _driver_path() -> str:
    """PYTHONPATH with the folder that holds the spec package, which Airflow has put on this process's path only."""
    folders = project.folders_of(project.spec_package().partition(".")[0])
    roots = [str(folder.parent) for folder in folders if not project.is_installed(folder)]
    return os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), *roots]))


def _uses_archive(target: SparkTarget) -> bool:
    """A local master runs its tasks in the driver's environment."""
    return bool(target.extra.get(ARCHIVE)) and not re.fullmatch(r"local(\[.*\])?", target.url)


def _is_yarn(target: SparkTarget) -> bool:
    return "yarn" in target.url
