import type { Bar, Lag } from "./api";
import { BarChart } from "./bar-chart";
import { between, capitalize, clock, counted, rate, seconds } from "./format";

const MAX_INTERVALS = 12;
const NO_COMMITS = "No committed transactions";

/** Original commits, oldest first. A voided transaction gets a commit time when it is replayed, and is left out. */
const commitsOf = (bars: Bar[]) =>
  bars.filter((bar) => bar.revision === 0 && bar.committed_at && !bar.phases.some((phase) => phase.name === "voided")).reverse();

/** Records committed per second, in equal intervals. Transactions overlap, so their own rates would understate it. */
export function ThroughputChart({ bars, hasOlder }: { bars: Bar[]; hasOlder: boolean }) {
  const commits = commitsOf(bars);
  // Commits on the previous page are unknown here, so measure from the first commit on this one.
  const baseline = hasOlder && commits.length > 1 ? commits.shift()?.committed_at : commits[0]?.opened_at;
  const start = Date.parse(baseline ?? "");
  const range = Math.max(1, ...commits.map((bar) => Date.parse(bar.committed_at!) - start));
  const values = new Array<number>(Math.min(Math.ceil(commits.length / 2), MAX_INTERVALS)).fill(0);
  const step = range / values.length;
  for (const bar of commits) {
    const index = Math.ceil((Date.parse(bar.committed_at!) - start) / step) - 1;
    values[Math.max(0, Math.min(index, values.length - 1))]! += ((bar.records ?? 0) * 1000) / step;
  }
  const edge = (n: number) => clock(start + n * step, range);
  return (
    <BarChart title="Throughput" subtitle={values.length ? `In intervals of ${seconds(step / 1000)}` : "Over time"} xTitle="Time (UTC)" yTitle="Records/s" format={rate} empty={NO_COMMITS}
      columns={values.map((_, n) => ({ label: edge(n + 1), heading: `${edge(n)} to ${edge(n + 1)} UTC` }))}
      series={[{ label: "Committed", color: "commit", values }]} />
  );
}

/** The current lag. The ledger does not store Kafka's past end offsets, so there is no history to draw. */
export function LagChart({ lag, empty }: { lag: Lag | undefined; empty: string }) {
  const partitions = lag?.partitions ?? [];
  const oneTopic = new Set(partitions.map((each) => each.topic)).size === 1;
  const unplanned = (each: Lag["partitions"][number]) => Math.max(each.stable - Math.max(each.planned, each.beginning), 0);
  return (
    <BarChart title="Lag" subtitle={lag?.records === 0 ? "No uncommitted records" : "Uncommitted records now"} xTitle="Partition" yTitle="Records" integers format={(value) => counted(value, "record")} empty={empty}
      columns={partitions.map(({ topic, partition }) => ({ label: oneTopic ? `${partition}` : `${topic}-${partition}`, heading: `${topic}, partition ${partition}` }))}
      series={[
        { label: "In progress", color: "process", values: partitions.map((each) => each.lag - unplanned(each)) },
        { label: "Not started", color: "start", values: partitions.map(unplanned) },
      ]} />
  );
}

export function DurationChart({ bars }: { bars: Bar[] }) {
  const commits = commitsOf(bars);
  const duration = (bar: Bar, name: string) =>
    bar.phases.filter((phase) => phase.name === name).reduce((sum, phase) => sum + (between(phase.since, phase.until) ?? 0), 0);
  return (
    <BarChart title="Duration" subtitle="By phase, excluding time halted" xTitle="Transaction" yTitle="Seconds" format={seconds} empty={NO_COMMITS}
      columns={commits.map((bar) => ({ label: `${bar.txid}`, heading: `Transaction ${bar.txid}` }))}
      series={["start", "process", "wait", "commit"].map((name) => ({ label: capitalize(name), color: name, values: commits.map((bar) => duration(bar, name)) }))} />
  );
}
