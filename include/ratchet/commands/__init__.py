"""Subcommands of the `ratchet` command.

These commands each have a module of the same name here, with `_` for `-`: archive, attach, columns, demo, detach,
dlq, doctor, drop, erase, exporter, init, lag, origin, pause-at, plan, preview, prune, release, repair, resume, show,
skip-row, validate, verify, where.

`ratchet.cli` registers them, and itself defines abort, accept-loss, explain, history, migrate, repartitioned, replay,
retry, status and void. The `stack` commands are in `ratchet.dev.stack.cli`.

The other modules are shared: `context` (connections and general options), `options`, `output`, `progress` and
`json_schemas` (JSON output and exit statuses).

Imports: airflow, destinations, dev, errors, extras, formats, ledger, logs, operate, protocol, source, spark, spec,
telemetry, transforms, values.
"""
