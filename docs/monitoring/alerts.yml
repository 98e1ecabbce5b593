# Prometheus rules for the metrics of `ratchet exporter`. See docs/operations/monitoring.md for the responses.
groups:
  - name: ratchet
    rules:
      - alert: RatchetHalted
        expr: ratchet_halted == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.pipeline }} is halted: nothing is committed until somebody decides"
          action: "`ratchet status {{ $labels.pipeline }}` says why and what the ways out are"
      - alert: RatchetRecordsLost
        expr: ratchet_lost > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.pipeline }}: Kafka has deleted {{ $value }} offsets that no transaction had taken"
          action: "lengthen the topic's retention.ms, then `ratchet accept-loss {{ $labels.pipeline }}`"
      - alert: RatchetRetentionNear
        expr: ratchet_retention_left_seconds < 6 * 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.pipeline }}: retention may delete records in {{ $value | humanizeDuration }} that are not committed"
          action: "lengthen the topic's retention.ms first; then see why the line is behind"
      - alert: RatchetTopicGone
        expr: ratchet_topic_told == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.pipeline }}: Kafka does not tell of the line's topic, or it is another one of that name"
          action: "the next begin says which; a topic that was made again is decided by `ratchet accept-loss`"
      - alert: RatchetFailing
        expr: ratchet_failures >= 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }}: a transaction has failed {{ $value }} times, and the line halts at max_failures"
          action: "`ratchet status {{ $labels.pipeline }}` says why"
      - alert: RatchetStuck
        expr: ratchet_oldest_unfinished_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }}: a transaction is unfinished for {{ $value | humanizeDuration }}"
          action: "`ratchet status {{ $labels.pipeline }}` says what it waits for"
      - alert: RatchetBehind
        expr: ratchet_lag_age_seconds > 3600 unless on (pipeline) ratchet_paused_seconds > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }}: the oldest record that is not committed is {{ $value | humanizeDuration }} old"
          action: "see whether runs start, and whether the line keeps up; set the time by what your schedule promises"
      - alert: RatchetPaused
        expr: ratchet_paused_seconds > 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }} is paused behind a transaction for {{ $value | humanizeDuration }}"
          action: "`ratchet status {{ $labels.pipeline }}` says who has paused it and why; `ratchet resume {{ $labels.pipeline }}` lets it go on"
      - alert: RatchetDestinationBehind
        expr: ratchet_destination_behind_seconds > 600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.pipeline }}: {{ $labels.destination }} lacks a commit and gets nothing for {{ $value | humanizeDuration }}, so that nothing more is committed"
          action: "`ratchet doctor {{ $labels.pipeline }}` looks at it, and the log of the maintenance's last run says what it refuses; `ratchet detach` lets the line go on without it"
      - alert: RatchetDestinationDetached
        expr: ratchet_destination_detached_seconds > 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }}: {{ $labels.destination }} is detached for {{ $value | humanizeDuration }}, and gets nothing"
          action: "`ratchet status {{ $labels.pipeline }}` says who has detached it and why; `ratchet attach` brings it back"
      - alert: RatchetDeadLetters
        expr: ratchet_recent_dead_letters > 0.01 * ratchet_recent_records
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }}: more than 1 % of the records of the last 10 minutes are dead letters"
          action: "select error, count(*) from ratchet.dead_letters where pipeline = '{{ $labels.pipeline }}' group by error"
      - alert: RatchetReplaysGivenUp
        expr: ratchet_replays_given_up > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pipeline }}: {{ $value }} revisions that were asked for cannot be begun"
          action: "`ratchet status {{ $labels.pipeline }}` says why"
      - alert: RatchetUnattended
        expr: ratchet_since_maintenance_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "maintenance was not at {{ $labels.pipeline }} for {{ $value | humanizeDuration }}"
          action: "see whether the DAG `maintenance` is paused, and whether the scheduler runs"
      - alert: RatchetServerDown
        expr: ratchet_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the exporter cannot look at {{ $labels.server }}"
          action: "the exporter's log has the error"
      - alert: RatchetNotWatched
        expr: absent(ratchet_up{server="ledger"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no exporter is scraped"
          action: "start `ratchet exporter`, and see the target's page in Prometheus"
