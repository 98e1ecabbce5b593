import type { Periods, Pipeline } from "./api";
import { between, localTime } from "./format";

/** The threshold of `ratchet status` and of the alert rule. */
const STALLED_SECONDS = 1800;

const local = (time: string, { timezone }: Periods) => localTime(time, timezone).replace(/:\d\d$/, "");

/** The local time at which a stalled closing or announcement was due, or null. */
export function stalledSince({ periods, at }: Pipeline): string | null {
  return periods?.due_at && (between(periods.due_at, at) ?? 0) > STALLED_SECONDS ? `${local(periods.due_at, periods)} (${periods.timezone})` : null;
}

export function ClosedUntil({ periods }: { periods: Periods }) {
  return (
    <>
      {periods.closed_until ? local(periods.closed_until, periods) : "No closed period"}
      <small>{periods.timezone}</small>
      {periods.closing_until && <small>Closing until {local(periods.closing_until, periods)}</small>}
    </>
  );
}
