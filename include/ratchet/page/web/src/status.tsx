// Status and metrics that the pipeline list and the detail pages share.
import type { Lag, Pipeline, Unfinished } from "./api";
import { Badge } from "./components";
import { ago, between, counted, rate, seconds } from "./format";

/** A destination may take this long to receive a commit before its pipeline is shown as delayed. */
const DELIVERY_SECONDS = 60;
const RETENTION_WARNING_SECONDS = 6 * 3600;
const SEVERITIES = ["error", "warning", "running", "success", "neutral"] as const;

function statusOf(pipeline: Pipeline): [kind: (typeof SEVERITIES)[number], label: string, detail?: string] {
  if (pipeline.halt !== null) return ["error", "Halted", `Transaction ${pipeline.halt} failed`];
  const attached = pipeline.destinations.filter((each) => !each.detached_at);
  const refusing = attached.find((each) => each.refusal);
  if (refusing) return ["error", "Blocked", `Delivery to ${refusing.destination} failed`];
  if (pipeline.pause) return ["warning", "Paused", pipeline.pause.txid ? `After transaction ${pipeline.pause.txid}` : undefined];
  const lagging = attached.find((each) => (between(each.waits_since, pipeline.at) ?? 0) > DELIVERY_SECONDS);
  if (lagging) return ["warning", "Delayed", `${lagging.destination} is lagging`];
  if (pipeline.unattended) return ["warning", "Warning", "Maintenance is not running"];
  const first = pipeline.unfinished.find((each) => each.revision === 0);
  if (first?.waits === "turn") return ["warning", "Waiting", `For transaction ${first.before}`];
  if (first?.claim_ended) return ["warning", "Waiting", "For the next DAG run"];
  if (first) return ["running", "Running"];
  const detached = pipeline.destinations.find((each) => each.detached_at);
  if (detached) return ["warning", "Warning", `${detached.destination} is detached`];
  return pipeline.last_txid ? ["success", "Idle"] : ["neutral", "Not started"];
}

/** A sort key that puts the pipelines that need attention first. */
export const severity = (pipeline: Pipeline): number => SEVERITIES.indexOf(statusOf(pipeline)[0]);

export function progress(transaction: Unfinished): string {
  const run = transaction.claim_ended ? " Its DAG run has ended; a later run takes over." : "";
  switch (transaction.waits) {
    case "person": return "Waiting for an operator to retry or void it.";
    case "clear": return `The previous result stays visible until a retry succeeds. Error: ${transaction.reason}`;
    case "votes": return `Waiting for ${counted(transaction.slices - transaction.voted, "slice")}.${run}`;
    case "retry": return `Waiting for a retry.${run} Cause: ${transaction.reason}`;
    case "turn": return `Waiting for transaction ${transaction.before}.${run}`;
    case "pause": return `Waiting for the pipeline to resume.${run}`;
    default: return `Ready to commit.${run}`;
  }
}

export function Status({ pipeline }: { pipeline: Pipeline }) {
  const [kind, label, detail] = statusOf(pipeline);
  return <><Badge kind={kind}>{label}</Badge>{detail && <small>{detail}</small>}</>;
}

export function LagValue({ lag }: { lag: Lag | undefined }) {
  if (!lag) return <>–</>;
  if (!lag.is_told || lag.is_made_again) return <Badge kind="error">{lag.is_made_again ? "Topic recreated" : "Topic not found"}</Badge>;
  return (
    <>
      {counted(lag.records, "record")} {lag.lost > 0 && <Badge kind="error">{counted(lag.lost, "record")} lost</Badge>}
      {lag.seconds !== null && <small>Oldest: {seconds(lag.seconds)} ago</small>}
    </>
  );
}

export function Retention({ lag, now }: { lag: Lag | undefined; now: string }) {
  const left = between(now, lag?.deleted_at ?? null);
  if (left === null) return <>–</>;
  const text = left > 0 ? `${seconds(left)} left` : "Expiring now";
  return left < RETENTION_WARNING_SECONDS ? <Badge kind="error">{text}</Badge> : <>{text}</>;
}

export function Throughput({ pipeline: { rate: recent } }: { pipeline: Pipeline }) {
  return <>{rate(recent.seconds > 0 ? recent.records / recent.seconds : 0)}<small>{counted(recent.transactions, "commit")} in {seconds(recent.seconds)}</small></>;
}

/** `2 replays and 1 release`, or an empty string. */
export const revisionCounts = (total: number, releases: number): string =>
  [total > releases && counted(total - releases, "replay"), releases > 0 && counted(releases, "release")].filter(Boolean).join(" and ");

export function InProgress({ pipeline }: { pipeline: Pipeline }) {
  const revisions = pipeline.unfinished.filter((each) => each.revision > 0);
  const releases = revisions.filter((each) => each.releases !== null);
  return <>{counted(pipeline.in_flight, "transaction")}{revisions.length > 0 && <small>and {revisionCounts(revisions.length, releases.length)}</small>}</>;
}

export function LastCommit({ pipeline }: { pipeline: Pipeline }) {
  return <>{ago(pipeline.committed_at, pipeline.at)}{pipeline.head > 0 && <small>Up to transaction {pipeline.head}</small>}</>;
}
