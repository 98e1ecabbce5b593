"""The Airflow arguments that a spec passes to its DAG. Those that would break the protocol are rejected."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Annotated, Any, ClassVar, Self, cast

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator

from ratchet.spec.durations import capped, without_unit
from ratchet.spec.reference import References

MAINTENANCE_DAG = "ratchet_maintenance"
_ORDER = "the ledger controls ordering and admission. Remove this argument"
_SLOTS = "a commit waiting for its turn could block the others. Limit tasks with a pool or max_in_flight"
_DATES = "a pipeline has no start or end date. Pause the DAG, or set Pipeline.schedule"


class _Passed(BaseModel, frozen=True):
    """Arguments for Airflow, with a record of which ones the spec sets."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    instead: ClassVar[Mapping[str, str]]
    """Unsupported Airflow arguments, each with a reason or an alternative."""

    @model_validator(mode="before")
    @classmethod
    def _are_passed(cls, given: object) -> object:
        if not isinstance(given, Mapping):
            return given
        for name in cast("Mapping[str, object]", given):
            if name in cls.instead:
                raise ValueError(f"{name}: {cls.instead[name]}")
            if name not in cls.model_fields:
                raise ValueError(
                    f"unsupported Airflow argument {name!r}. Supported arguments: {', '.join(cls.model_fields)}"
                )
        return cast(object, given)

    @model_validator(mode="wrap")
    @classmethod
    def _have_units(cls, given: object, validate: Callable[[object], Self]) -> Self:
        arguments = validate(given)
        values = cast("Mapping[str, object]", given if isinstance(given, Mapping) else {})
        if problems := "; ".join(without_unit(arguments, values)):
            raise ValueError(problems)
        return arguments

    @property
    def given(self) -> dict[str, Any]:
        """The arguments that the spec sets explicitly."""
        return {name: getattr(self, name) for name in type(self).model_fields if name in self.model_fields_set}

    @property
    def references(self) -> dict[str, tuple[str, ...]]:
        """The arguments that refer to the user's objects, such as callbacks."""
        return {name: value for name, value in self.given.items() if isinstance(value, tuple)}


def _listed(given: object) -> object:
    return [given] if isinstance(given, str) else given


class TaskArguments(_Passed, frozen=True):
    """Arguments of every task of a DAG."""

    instead = {
        "depends_on_past": _ORDER,
        "wait_for_downstream": _ORDER,
        "ignore_first_depends_on_past": _ORDER,
        "wait_for_past_depends_before_skipping": _ORDER,
        "trigger_rule": "the commit protocol defines the trigger rules. Remove this argument",
        "weight_rule": "commits of prepared transactions must run before new work. Set priority_weight instead",
        "max_active_tis_per_dag": _SLOTS,
        "max_active_tis_per_dagrun": _SLOTS,
        "start_date": _DATES,
        "end_date": _DATES,
        "do_xcom_push": "the begin task passes slices through XCom. Remove this argument",
        "sla": "Airflow replaced SLAs with deadlines. Set deadline on the DAG, outside default_args",
    }

    owner: str = "ratchet"
    retries: Annotated[int, Field(ge=0)] = 2
    retry_delay: Annotated[timedelta, Field(ge=timedelta(0)), AfterValidator(capped)] = timedelta(seconds=5)
    retry_exponential_backoff: Annotated[float, Field(ge=0)] = 0
    max_retry_delay: Annotated[timedelta, Field(gt=timedelta(0)), AfterValidator(capped)] | None = None
    execution_timeout: Annotated[timedelta, Field(gt=timedelta(0)), AfterValidator(capped)] | None = None
    pool: str | None = None
    pool_slots: Annotated[int, Field(ge=1)] = 1
    priority_weight: int = 1
    queue: str | None = None
    executor: str | None = None
    executor_config: dict[str, Any] | None = None
    run_as_user: str | None = None
    email: Annotated[list[str], BeforeValidator(_listed)] | None = None
    email_on_failure: bool = True
    email_on_retry: bool = True
    on_execute_callback: References = ()
    on_failure_callback: References = ()
    on_retry_callback: References = ()
    on_skipped_callback: References = ()
    on_success_callback: References = ()


class DagArguments(_Passed, frozen=True):
    """Arguments of a DAG."""

    instead = {
        "dag_id": "the DAG id is always the pipeline's name",
        "description": "set Pipeline.description",
        "doc_md": (
            "the DAG's documentation is generated from the spec. Set Pipeline.description, which accepts Markdown"
        ),
        "tags": "set Pipeline.tags",
        "params": "params are reserved for ratchet's tasks. Remove this argument",
        "schedule": "set Pipeline.schedule, or Pipeline.runs",
        "timetable": "set Pipeline.schedule, or Pipeline.runs",
        "catchup": "each record is processed once, regardless of when a run starts. Remove this argument",
        "start_date": _DATES,
        "end_date": _DATES,
        "max_active_runs": "set Pipeline.max_in_flight",
        "allowed_run_types": "recovery needs several run types. Remove this argument",
        "fail_fast": "the settle task must run after a failure. Remove this argument",
        "sla_miss_callback": "Airflow replaced SLAs with deadlines. Set deadline instead",
        "depends_on_past": _ORDER,
    }

    default_args: TaskArguments = TaskArguments()
    dag_display_name: str | None = None
    owner_links: dict[str, str] | None = None
    access_control: dict[str, Any] | None = None
    is_paused_upon_creation: bool | None = None
    rerun_with_latest_version: bool | None = None
    max_active_tasks: Annotated[int, Field(ge=1)] | None = None
    max_consecutive_failed_dag_runs: Annotated[int, Field(ge=0)] | None = None
    dagrun_timeout: Annotated[timedelta, Field(gt=timedelta(0)), AfterValidator(capped)] | None = None
    deadline: References = ()
    on_failure_callback: References = ()
    on_success_callback: References = ()
