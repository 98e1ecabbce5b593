"""The public import paths. When a module moves, its old path stays here and gets an alias."""

EXPORTING_MODULES = ("ratchet", "ratchet.testing")
"""Their exports are public, and so is the path of each export in the module that defines it."""

EXTENSION_MODULES = (
    "ratchet.destinations.content",
    "ratchet.destinations.port",
    "ratchet.errors",
    "ratchet.formats.object_columns",
    "ratchet.formats.port",
    "ratchet.spec.columns",
    "ratchet.spec.destination",
    "ratchet.spec.types",
    "ratchet.values.arrow",
)
"""Everything they define is public, including the members of their classes."""

PATHS = (
    # Documentation and configuration files
    "ratchet.airflow.dags:create_dags",
    "ratchet.airflow.executor:LocalExecutor",
    "ratchet.cli:main",
    "ratchet.ledger.history:verify",
    "ratchet.ledger.states:LEGAL_MOVES",
    "ratchet.protocol.commit:commit",
    "ratchet.sinks.checksum:row_hash",
    "ratchet.spark.connect_server",
    "ratchet.spark.workers",
    "tests.formats.conformance",
    "tests.ledger.destinations.conformance",
    # Stored by Airflow for deferred tasks and asset watchers
    "ratchet.airflow.arrivals:ArrivalsTrigger",
    "ratchet.airflow.trigger:TurnTrigger",
    # DAG files, plugins and jobs that users copied from version 0.1.0
    "ratchet.airflow.arguments:fault",
    "ratchet.airflow.connect",
    "ratchet.airflow.factory:make_dag",
    "ratchet.airflow.maintenance:maintenance_dag",
    "ratchet.ledger.connection:Ledger",
    "ratchet.ledger.work:SliceToken",
    "ratchet.logs:about",
    "ratchet.logs:choose_form",
    "ratchet.logs:get_logger",
    "ratchet.operate.attention",
    "ratchet.operate.upkeep",
    "ratchet.page.app:app",
    "ratchet.protocol.another",
    "ratchet.protocol.begin",
    "ratchet.protocol.failures:errors_recorded",
    "ratchet.protocol.process:process_slice",
    "ratchet.protocol.votes:load_work",
    "ratchet.source.kafka",
    "ratchet.spark.engine:driver_session",
    "ratchet.spark.servers:Servers",
    "ratchet.spark.slice:run_slice",
    "ratchet.spec.loading:load_pipeline",
    "ratchet.spec.loading:modules",
    "ratchet.spec.loading:read_specs",
    "ratchet.values.endpoint:CONNECTIONS",
    "ratchet.values.endpoint:endpoints_of",
    "ratchet.values.withheld:kept_out",
    # Examples and documentation of ledger format 1
    "ratchet.commit:commit",
    "ratchet.errors:StagingFailed",
    "ratchet.failures:errors_recorded",
    "ratchet.history:verify",
    "ratchet.ledger:Ledger",
    *(f"ratchet.pipeline:{name}" for name in ("Accumulate", "Append", "Json", "Pipeline", "Topic", "Upsert")),
    *(f"ratchet.pipeline:{name}" for name in ("Condition", "DEAD_LETTERS", "MaxChange", "MaxDeadLetters")),
    "ratchet.spark.checksum:row_hash",
    "ratchet.spark.engine:process_slice",
    "ratchet.specs:load_pipeline",
    "ratchet.specs:load_pipelines",
    "ratchet.specs:read_specs",
    "ratchet.transaction:LEGAL_MOVES",
    "ratchet.transaction:SliceToken",
    "ratchet.votes:load_work",
)
