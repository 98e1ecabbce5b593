"""`ratchet init`: generate a spec and, optionally, a transform."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ratchet.commands.context import FAULTS, REGISTRY, endpoint, kafka_properties, ledger_url
from ratchet.commands.output import print_lines
from ratchet.errors import RatchetError, SettingsError, SpecError
from ratchet.ledger.work import counted
from ratchet.spec.quoting import printable, shell_word

if TYPE_CHECKING:
    import pyarrow as pa

    from ratchet.operate.project.layout import Layout
    from ratchet.operate.project.scaffold import Draft
    from ratchet.spec.pipeline import Pipeline
    from ratchet.values.endpoint import Endpoint


def init(
    name: Annotated[str | None, typer.Argument(help="The name of the new pipeline.", show_default=False)] = None,
    topic: Annotated[str | None, typer.Option(help="The topic to read.", show_default="the pipeline name")] = None,
    columns: Annotated[
        str | None,
        typer.Option(
            help="The columns, such as 'id bigint, at timestamp'.", show_default="inferred from the first records"
        ),
    ] = None,
    sink: Annotated[
        str | None, typer.Option(help="The sink type: append, upsert or accumulate.", show_default="append")
    ] = None,
    key: Annotated[
        str | None, typer.Option(help="The key of an upsert or accumulate sink, such as 'id bigint'.")
    ] = None,
    order: Annotated[
        str | None, typer.Option(help="The column that determines a key's latest row in an upsert sink.")
    ] = None,
    total: Annotated[
        str | None,
        typer.Option("--sum", help="The columns that an accumulate sink sums, such as 'amount decimal(12,2)'."),
    ] = None,
    transform: Annotated[bool, typer.Option("--transform", help="Also generate a transform.")] = False,
    registry: Annotated[
        str | None, typer.Option(help="A schema registry connection; infer the columns from its latest schema.")
    ] = None,
    subject: Annotated[
        str | None, typer.Option(help="The registry subject of the value schema.", show_default="TOPIC-value")
    ] = None,
    message: Annotated[
        str | None,
        typer.Option(
            help="The Protobuf message type, such as orders.v1.Order.", show_default="the first in the schema"
        ),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Accept the suggested values without prompting.")] = False,
    pattern: Annotated[
        str | None, typer.Option(help="Write a route for each topic whose whole name matches this regular expression.")
    ] = None,
) -> None:
    """Generate and validate the spec for a new pipeline.

    Prompts for missing values and never overwrites a file. The spec goes into the current project's spec package. A
    project without one gets `dags/ratchet_pipelines`, and the DAG file `dags/ratchet_dags.py`.

    Decodes the topic's first records with the new spec, and reports the fields it omits and the records it rejects.

    With --pattern and an existing pipeline, prints the routes that it lacks. Exits with status 3 if a matching topic
    is left out.
    """
    from ratchet.formats.connect.records import json_record
    from ratchet.formats.port import NoRow, Use
    from ratchet.operate.project.layout import Layout
    from ratchet.operate.project.registered import suggest_from_registry
    from ratchet.operate.project.review import checked_key, omissions, trial
    from ratchet.operate.project.sampling import suggest
    from ratchet.operate.project.scaffold import SINKS, Draft, write

    layout = Layout.current()

    def ask(question: str, argument: str, given: str | None, suggestion: str | None) -> str:
        if given is None and yes and suggestion is None:
            raise SettingsError(f"{question}: no value was given. Pass {argument}, or omit --yes.")
        return given or (suggestion or "" if yes else typer.prompt(question, default=suggestion, err=True))

    name = ask("Name of the pipeline", "NAME", name, None)
    if pattern is not None:
        if any((topic, columns, sink, key, order, total, transform, subject, message)):
            raise SettingsError(
                "--pattern infers each route, and accepts only --registry and --yes. Edit the generated spec instead."
            )
        _init_routes(layout, name, pattern, registry)
        return
    topic = ask("Topic", "--topic", topic, name)
    if registry is None and (subject or message):
        raise SettingsError(
            "--subject and --message require a schema registry. Specify its connection with --registry."
        )
    summary, sample = _sample(topic)
    keys, values = (sample.column(part).drop_null().to_pylist() for part in ("_key", "_value"))
    endpoints = {} if registry is None else {registry: endpoint(registry, "a new spec", REGISTRY)}
    if registry is None:
        inferred = suggest(keys, values, columns, sink)
    else:
        use = Use("value", endpoints, topic)
        inferred = suggest_from_registry(registry, use, subject or f"{topic}-value", message, columns, sample)
    print_lines(map(printable, inferred.notes), err=True)
    if inferred.columns is None:
        reason = "none of the sampled values is a JSON object with fields" if values else summary
        if values and isinstance(first := json_record(values[0], "a JSON object"), NoRow):
            reason += f" (in the first record, {first})"
        typer.echo(f"could not infer columns: {reason.removesuffix('.')}. Specify them with --columns.", err=True)
    columns = ask("Columns", "--columns", columns, inferred.columns)
    is_cdc = inferred.format == "Debezium"
    sink = "upsert" if is_cdc else ask(f"Sink ({', '.join(SINKS)})", "--sink", sink, SINKS[0])
    if sink not in SINKS:
        raise SettingsError(f"--sink {sink} is not a sink type. Use one of {', '.join(SINKS)}.")
    if is_cdc and not keys and not order:
        raise SettingsError(
            "The sampled change events have no Kafka key, so Kafka does not keep a row's changes in order. Pass --key "
            "and --order with a column that grows with each change, or set the connector's message.key.columns."
        )
    if sink != "append":
        key = ask("Key, such as 'id bigint'", "--key", key, inferred.key)
        if is_cdc and not order:
            key = checked_key(key, inferred)
    if sink == "upsert" and not is_cdc:
        order = ask("Column that determines a key's latest row", "--order", order, None)
    draft = Draft(
        name,
        topic,
        columns,
        sink,
        key,
        total,
        order,
        transform,
        inferred.format,
        inferred.arguments,
        inferred.notes,
        layout.transforms.name,
        has_kafka_key=key == inferred.key,
    )
    spec = draft.check()
    omitted = tuple(omissions(spec, inferred, sample))
    print_lines(map(printable, omitted), err=True)
    draft = replace(draft, notes=draft.notes + omitted)
    result = trial(spec, sample, endpoints)
    files = layout.missing_files(with_transforms=transform) | {layout.specs / f"{name}.py": draft.spec()}
    if transform:
        files[layout.transforms / f"{name}.py"] = draft.transform()
    write(files)
    for path in files:
        typer.echo(f"wrote {path}")
    print_lines([summary, *map(printable, result), *_describe_migration(spec), _next_steps(name)])


def _next_steps(name: str) -> str:
    return "next: " + "; ".join(
        f"{_program_name()} {step}" for step in ("validate", f"migrate {name}", f"preview {name}")
    )


def _init_routes(layout: Layout, name: str, pattern: str, registry: str | None) -> None:
    from ratchet.formats.raw import Bytes
    from ratchet.operate.project.routes import import_line, route_lines, spec_module, table_for
    from ratchet.operate.project.scaffold import write
    from ratchet.source.kafka import Kafka
    from ratchet.spec.loading import read_specs
    from ratchet.spec.source import Topic

    subscription = Topic(None, pattern=pattern, value=Bytes("payload binary"))
    with Kafka(kafka_properties()) as brokers:
        topics = brokers.topics(subscription).names
    specs = read_specs()[0] if layout.specs.is_dir() else {}
    existing = specs.get(name)
    if existing and not existing.routes:
        raise SettingsError(f"Pipeline {name} already exists and has no routes. Choose another name.")
    taken = {sink.name for spec in specs.values() for sink in spec.sinks}
    endpoints = {} if registry is None else {registry: endpoint(registry, "a new spec", REGISTRY)}
    drafts: list[Draft] = []
    skipped: list[str] = []
    for topic in topics:
        if existing and existing.source.wants(topic):
            continue
        table = table_for(name, topic, topics, taken)
        taken.add(table)
        try:
            drafts.append(_draft_route(name, topic, table, registry, endpoints))
        except (SettingsError, SpecError) as error:
            skipped.append(f"Topic {topic} is left out. {error}")
    print_lines(map(printable, skipped), err=True)
    if existing and drafts:
        typer.echo(f"Add these routes to the spec, and run `{_program_name()} migrate {name}`:", err=True)
        typer.echo("\n".join([import_line(drafts), *route_lines(drafts)]))
    elif drafts:
        files = layout.missing_files(with_transforms=False) | {
            layout.specs / f"{name}.py": spec_module(drafts, skipped)
        }
        write(files)
        typer.echo("\n".join([*(f"wrote {path}" for path in files), _next_steps(name)]))
    else:
        typer.echo("nothing was written" if skipped else "every matching topic already has a route", err=True)
    if skipped:
        raise typer.Exit(FAULTS)


def _draft_route(name: str, topic: str, table: str, registry: str | None, endpoints: Mapping[str, Endpoint]) -> Draft:
    """Infer a topic's route, and report how it decodes the sample."""
    from ratchet.formats.port import Use
    from ratchet.operate.project.registered import suggest_from_registry
    from ratchet.operate.project.review import omissions, trial
    from ratchet.operate.project.routes import draft_route
    from ratchet.operate.project.sampling import suggest

    # An unreadable topic, such as a compacted one, would stop every route.
    summary, sample = _sample(topic, required=True)
    keys, values = (sample.column(part).drop_null().to_pylist() for part in ("_key", "_value"))
    if registry is not None:
        inferred = suggest_from_registry(registry, Use("value", endpoints, topic), f"{topic}-value", None, None, sample)
    elif values:
        inferred = suggest(keys, values, None, None)
    else:
        raise SettingsError(f"No values were sampled ({summary}). Write its route by hand, or run this again later.")
    draft = draft_route(name, topic, table, inferred)
    spec = draft.check()
    notes = (*draft.notes, *omissions(spec, inferred, sample))
    report = [*trial(spec, sample, endpoints), *notes]
    print_lines([f"{topic} → {draft.sink} {table}", *(f"  {printable(line)}" for line in report)], err=True)
    return replace(draft, notes=notes)


def _sample(topic: str, *, required: bool = False) -> tuple[str, pa.RecordBatch]:
    """Return a line about the topic, and its first records if it can be read.

    Raises SettingsError if the topic is `required` and its offsets cannot be read.
    """
    import pyarrow as pa

    from ratchet.ledger.work import OffsetRange
    from ratchet.operate.project.scaffold import SAMPLE_SIZE
    from ratchet.source.fetch.reader import ColumnarSource
    from ratchet.source.kafka import Kafka
    from ratchet.source.port import SCHEMA

    batches = [pa.RecordBatch.from_pylist([], SCHEMA)]
    try:
        kafka = kafka_properties()
        with Kafka(kafka) as brokers:
            offsets = brokers.offsets(topic)
    except RatchetError as error:
        if required:
            raise SettingsError(str(error)) from error
        return f"could not read topic {topic}: {error}", batches[0]
    summary = f"topic {topic} has {counted(len(offsets.stable), 'partition')}"
    ranges = [
        OffsetRange(topic, p, at, min(at + SAMPLE_SIZE, offsets.stable[p]))
        for p, at in sorted(offsets.beginning.items())
    ]
    try:
        with ColumnarSource(kafka).read(ranges) as reading:
            batches.extend(reading)
    except RatchetError as error:
        summary += f", but its records could not be sampled: {error}"
    return summary, pa.concat_batches(batches)


def _describe_migration(spec: Pipeline) -> list[str]:
    """Describe the migration that the spec needs, one line per sink."""
    from ratchet.operate.migrate import migrate

    try:
        result = migrate(ledger_url(), [spec], dry_run=True, tries=3, no_upgrade="Run `ratchet migrate`.")
    except RatchetError as error:
        return [f"could not check the pipeline's tables: {error}"]
    changes = [change.describe(dry_run=True).removeprefix(f"{spec.name}: ") for change in result.sinks]
    return [f"ratchet migrate {spec.name} would do this:", *(f"  sink {change}" for change in changes)]


def _program_name() -> str:
    """Return the relative path that the command was run by, such as `.venv/bin/ratchet`, or else `ratchet`."""
    called = Path(sys.argv[0])
    return shell_word(str(called)) if called.name == "ratchet" and not called.is_absolute() else "ratchet"
