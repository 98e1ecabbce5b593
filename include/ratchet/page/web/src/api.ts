// The HTTP API. Its types mirror include/ratchet/status.

export type State = "OPEN" | "PREPARED" | "ABORTED" | "COMMITTED" | "VOIDED";

export interface Unfinished {
  txid: number; revision: number; state: State; epoch: number; dag_id: string; run_id: string;
  voted: number; slices: number; failures: number; opened_at: string; prepared_at: string | null;
  deadline: string | null; halted_at: string | null; reason: string | null; error: string | null; waits: string; before: number | null;
  claim_ended: boolean; releases: string | null;
}
export interface Pause { txid: number; who: string; reason: string; at: string }
export interface Destination {
  destination: string; sink: string; step: number; last: number; reached_at: string; waits_since: string | null; next_delivery_at: string | null;
  detached_at: string | null; detached_by: string | null; detached_why: string | null; skipped: number;
  refusal: Refusal | null; ways_out: { what: string; then: string; command: string | null }[]; attach_command: string;
}
export interface Refusal {
  txid: number; since: string; code: string; error: string;
  row: {
    id: string; txid: number | null; topic: string | null; partition: number | null; offset: number | null;
    n: number | null; key: Record<string, string> | null;
  } | null;
}
export interface CommitterCall { function: string; seconds: number }
export interface GivenUp { txid: number; revision: number | null; reason: string; is_release: boolean }
export interface TimeRange { earliest: string | null; latest: string | null; column: string | null }
export interface WindowPart { txids: [number, number][]; kept: boolean; why_not: string | null; time_range: TimeRange | null; undated: boolean }
export interface ReplayWindow {
  timezone: string; parts: WindowPart[]; limits: string[]; kafka_checked: boolean; sampled: boolean;
  storage: { transactions: number; records: number; bytes: number; delta_bytes: number | null; held_deltas: number; notices: string[] };
}
export interface Staleness {
  code: string; timezone: string; incomplete_sinks: Record<string, number>; unexamined: [number, number] | null; pruned: number; kafka_checked: boolean;
  spans: { first: number; last: number; code: string; time_range: TimeRange | null; missing_sinks: string[]; why_not: string | null; pending: boolean; partly_corrected: boolean }[];
}
export interface Drift {
  topic: string; sampled: number; undeclared_count: number; escaped_columns: string;
  undeclared: { field: string; rows: number; column: string | null }[];
  vanished: { field: string; rows: number; column: string; new_name: string | null; clause: string }[];
}
export interface Periods { closed_until: string | null; closing_until: string | null; due_at: string | null; timezone: string }
export const SEVERITIES = ["error", "warning", "running", "neutral", "success"] as const;
export interface Condition { severity: (typeof SEVERITIES)[number]; label: string; detail: string; remedy: string | null; run_id?: string | null }
export interface Pipeline {
  conditions: Condition[];
  pipeline: string; at: string; topic: string; topics: string[]; left_topics: string[]; head: number; last_txid: number; in_flight: number; compacted: number;
  committed_at: string | null;
  rate: { seconds: number; transactions: number; records: number };
  halt: number | null; unattended: string | null; replays: number; releases: number; unfinished: Unfinished[];
  sinks: string[]; is_private: boolean; may_move: boolean; has_tables: boolean; maintained_at: string | null;
  pause: Pause | null; destinations: Destination[]; committers: CommitterCall[];
  timezone: string; event_time: string | null; pending_erasures: { message: string; needs_operator: boolean }[]; given_up_replays: GivenUp[]; drift: Drift[];
  dead_letters: { count: number; is_all: boolean; last_txid: number } | null;
  gaps: Gap[]; periods: Periods | null;
  otherwise: { txid: number; asked_code: string | null; code: string }[];
  next_source: { left: Omit<Range, "source">[] } | null;
}
export interface Unknown { pipelines: string[]; code: string; message: string; conditions: Condition[] }
export interface Pipelines { pipelines: Pipeline[]; unknown: Unknown[] }
export interface Lag {
  pipeline: string; records: number; waiting: number; seconds: number | null; deleted_at: string | null; lost: number;
  is_told: boolean; is_made_again: boolean; conditions?: Condition[];
  partitions: { topic: string; partition: number; beginning: number; planned: number; stable: number; lag: number }[];
}
export interface SourceDifference { sink: string; topic: string; cause: string; problem: string; remedy: string; is_certain: boolean }
export interface Mirrors { pipelines: { pipeline: string; source_differences: SourceDifference[]; conditions?: Condition[] }[]; unknown: Unknown[] }
export interface Lags { lags: Lag[]; unknown: Unknown[] }
export interface Result { revision: number; releases: number[]; records: number; rows: Record<string, number> }
export interface Phase { name: string; since: string; until: string | null }
export interface Bar {
  figures: string[];
  txid: number; revision: number; state: State; epoch: number; dag_id: string; run_id: string; opened_at: string;
  first_try_at: string | null; prepared_at: string | null; committed_at: string | null; offsets: number;
  records: number | null; rows: Record<string, number>; waits: string | null; before: number | null; failures: number;
  halted_at: string | null; reason: string | null; phases: Phase[];
  letters: number | null; releases: string | null; result: Result | null; is_replaced: boolean; code: string; time_range: TimeRange | null;
}
export interface Timeline {
  status: Pipeline; bars: Bar[]; earlier: number | null;
  took: { phase: string; transactions: number; median: number; p95: number }[];
  sinks: { schema: string; name: string; kind: string; shows: string; expired_until: number; expired_rows: number }[];
  compacted: number; merged: number; pruned: number;
}
export interface Range { topic: string; source: number; partition: number; from_offset: number; until_offset: number }
export interface Transaction {
  pipeline: string; txid: number; head: number; last_txid: number; result: Result | null; pause: Pause | null; applied: number | null; standing: Unfinished | null;
  spark_pages: Record<string, string>; may_move: boolean; timezone: string; time_range: TimeRange | null; stale: boolean | null; missing_sinks: string[];
  revisions: {
    figures: string[]; revision: number; state: State; epoch: number; claim: number; claim_ended: boolean; dag_id: string; run_id: string;
    code: string; records: number | null; rows: Record<string, number>; failures: number; halted_at: string | null;
    deadline: string | null; txn_time: string; opened_at: string; prepared_at: string | null;
    committed_at: string | null; reason: string | null; letters: number | null; releases: string | null;
  }[];
  ranges: Range[];
  losses: { partition: number; from_offset: number; until_offset: number; who: string; reason: string; at: string }[];
  slices: {
    epoch: number; slice: number; ranges: Range[]; try_number: number; tried_at: string | null;
    voted_at: string | null; records: number | null; dead_letters: number | null;
    sinks: { sink: string; rows: number; checksum: string; writers: number }[]; seconds: Record<string, number>;
    absent: string[]; cut: number; application_id: string | null;
  }[];
  gates: { epoch: number; gate: string; yes: boolean; why: string | null; numbers: Record<string, unknown> }[];
  claims: { number: number; revision: number; epoch: number; run: string; at: string; ended_at: string | null; why: string | null }[];
  replay: { who: string; reason: string; at: string; given_up: string | null; releases: string | null } | null;
  history: { at: string; who: string; move: string; epoch: number; revision: number; detail: Record<string, unknown> }[];
}
export interface Letter {
  txid: number; topic: string; partition: number; offset: number; timestamp: string | null; reason: string; acknowledged: boolean;
  key_text: string | null; key_base64: string | null; value_text: string | null; value_base64: string | null;
  value_size: number | null; is_json: boolean; headers: { key: string; text: string | null; base64: string | null }[];
}
export interface Letters { letters: Letter[]; next: string | null; withheld: boolean }
export interface Counts {
  counted: number; acknowledged: number; is_all: boolean; may_move: boolean;
  reasons: { reason: string; letters: number; acknowledged: number; first_txid: number; last_txid: number; remedy: string | null }[];
  transactions: { txid: number; letters: number }[]; going_on: number[];
  released: { txid: number; message: string; committed_at: string | null }[];
  asked: { who: string; reason: string; error: string; transactions: number; first_txid: number; last_txid: number; at: string }[];
}
export interface ActionResult { summary: string[]; confirm: string | null; problems?: string[] }
export interface Period { start: string; end: string }
export interface ReplayPlan extends ActionResult {
  timezone: string; period: Period | null; txids: number[];
  transactions: { txid: number; time_range: TimeRange | null; code: string; stale: boolean; records: number }[];
}
export interface RowCounts { added: number; removed: number; changed: number }
export interface SinkImpact extends RowCounts {
  sink: string; date_column: string | null; dates: (RowCounts & { date: string | null; is_outside: boolean })[];
  totals: { change: "added" | "removed" | "changed"; key: Record<string, string | null>; values: Record<string, { before: string | null; after: string | null; difference: string | null }> }[];
}
export interface Impact { timezone: string; not_compared: number[]; sinks: SinkImpact[]; direct_sinks: string[] }
export interface Comparison { impact: Impact | null; warnings: string[] }
export interface QueuedReplay extends ActionResult { txids: number[]; before: number[]; left_out: [number, string][]; since: string | null; period: Period | null }
export interface ReplayProgress {
  total: number; committed: number; pending: number; undelivered: string[]; problems: string[]; is_blocked: boolean; warning: string | null;
}
export interface RunRequest {
  figures: string[];
  kind: "backfill" | "dates" | "clear" | "queue" | "load"; period: string | null; timezone: string; code: string; ended_at: string | null;
  failure: string | null; notes: string[]; unplanned: boolean; total: number; committed: number;
  transactions: { txid: number; is_load: boolean; stage: string; time_range: TimeRange | null; dag_id: string | null; run_id: string | null; reason: string | null }[];
}
export interface Runs { runs: { txid: number; revision: number }[]; request: RunRequest | null }

export class ApiError extends Error {
  constructor(readonly status: number, readonly code: string | null, message: string, readonly kind?: string) {
    super(message);
  }
}

const ROOT = new URL("./api/", document.baseURI.split("#")[0]).href;

export function url(path: string, params: Record<string, string | number | null | undefined> = {}): string {
  const address = new URL(path, ROOT);
  for (const [name, value] of Object.entries(params)) if (value != null && value !== "") address.searchParams.set(name, String(value));
  return address.href;
}

const UNREACHABLE = "Airflow’s API server does not answer. Check that it is running, and that you are connected.";

async function parse<T>(response: Response): Promise<T> {
  const body = await response.json().catch(() => null);
  if (response.ok && body === null) throw new Error("The server's response was incomplete or not JSON. Reload the page to see the current state.");
  if (response.ok) return body as T;
  const fallback = [502, 503, 504].includes(response.status) ? UNREACHABLE : `The request failed with status ${response.status}. See the API server’s log.`;
  throw new ApiError(response.status, body?.code ?? null, body?.message ?? body?.detail ?? fallback, body?.error);
}

/** The browser's own message for a failed connection names neither the server nor a remedy. */
const request = (address: string, options: RequestInit): Promise<Response> =>
  fetch(address, options).catch(() => { throw new Error(UNREACHABLE); });

export async function get<T>(path: string, params: Record<string, string | number | null | undefined> = {}, signal?: AbortSignal): Promise<T> {
  return parse(await request(url(path, params), { signal, headers: { Accept: "application/json" } }));
}

export async function postAction<T = ActionResult>(pipeline: string, name: string, body: Record<string, unknown>): Promise<T> {
  return parse(
    await request(url(`pipelines/${encodeURIComponent(pipeline)}/moves/${name}`), {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-Ratchet": "page" },
      body: JSON.stringify(body),
    }),
  );
}
export interface Gap {
  sink: string | null; destination: string | null; wrong: boolean; problem: string; remedy: string | null;
  accepted: { who: string; reason: string; at: string } | null;
}
