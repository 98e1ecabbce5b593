import { useEffect, useState } from "react";
import { ActionButton, ActionDialog, TransactionActions } from "./actions";
import { Alerts } from "./alerts";
import type { Bar, Destination, Gap, Lag, Lags, Pipeline, ReplayWindow, Staleness, Timeline } from "./api";
import { DurationChart, LagChart, ThroughputChart } from "./charts";
import { Badge, CodeVersion, Command, QueryStatus, Run, StateBadge, Stats, Table, Times } from "./components";
import { Figures } from "./figures";
import { between, capitalize, counted, named, number, revisionType, seconds, spans, timestamp } from "./format";
import { setParams, to, useQuery } from "./hooks";
import { SourceDifferences, useMirrors } from "./mirrors";
import { ClosedUntil } from "./periods";
import { ReplayForm, TrackedReplays } from "./replay";
import { Corrections } from "./replay-window";
import { StaleResults, isStale, useStaleness } from "./staleness";
import { DeadLetters, InProgress, LagValue, LastCommit, Retention, Status, Throughput, conditionsOf, inProgress, progress } from "./status";
import { TimelineChart } from "./timeline";

export function PipelinePage({ name, params }: { name: string; params: URLSearchParams }) {
  const before = params.get("before");
  const query = useQuery<Timeline>(`pipelines/${encodeURIComponent(name)}`, { before, most: 50 }, 3);
  const lags = useQuery<Lags>("lag", { pipeline: name }, 15), refreshLag = lags.refresh;
  const lag = lags.value?.lags.find((each) => each.pipeline === name);
  const lagError = lags.error ?? lags.value?.unknown.find((each) => each.pipelines.includes(name));
  const timeline = query.value, head = timeline?.status.head;
  // A commit or void changes the lag, so do not wait for its next poll.
  useEffect(() => { if (head !== undefined) refreshLag(); }, [head, refreshLag]);
  const isReplaying = timeline ? timeline.status.replays > 0 || inProgress(timeline.status).some((each) => each.revision > 0) : undefined;
  const staleness = useStaleness(name, isReplaying);
  const corrections = useQuery<{ replay_window: ReplayWindow | null }>(`pipelines/${encodeURIComponent(name)}/replay-window`, {}, 30);
  const mirrors = useMirrors(name);
  if (!timeline) return <QueryStatus error={query.error} loading />;
  const { status: pipeline, bars, earlier, pruned } = timeline;
  const conditions = conditionsOf(pipeline, query.error, lags, mirrors);
  return (
    <ActionDialog pipeline={name}>
      <QueryStatus error={query.error} loading={false} />
      <Stats items={[
        ["Status", <Status conditions={conditions} pipeline={pipeline} brief />],
        ["Dead letters", <DeadLetters pipeline={pipeline} />],
        ["Lag", <LagValue lag={lag} />],
        ["Throughput", <Throughput pipeline={pipeline} />],
        ["Retention", <Retention lag={lag} now={pipeline.at} />],
        ["In progress", <InProgress pipeline={pipeline} />],
        ["Last commit", <LastCommit pipeline={pipeline} />],
        pipeline.periods && ["Closed until", <ClosedUntil periods={pipeline.periods} />],
        [pipeline.topics.length > 1 ? "Topics" : "Topic", pipeline.topic],
      ]} />
      <Alerts pipeline={pipeline} conditions={conditions} />
      {pipeline.halt !== null && <UnfinishedTable pipeline={pipeline} />}
      <SourceDifferences name={name} query={mirrors} />
      <StaleResults pipeline={pipeline} query={staleness} />
      <TrackedReplays name={name} mayCancel={pipeline.may_move} />
      {pipeline.may_move && pipeline.head > 0 && <ReplayForm pipeline={pipeline} />}
      <Corrections name={name} query={corrections} />
      <div className="charts">
        <ThroughputChart bars={bars} hasOlder={earlier !== null || pruned > 0} />
        <LagChart lag={lag} empty={lagError ? `Lag is unavailable: ${lagError.message}` : lag ? "No lag" : lags.value ? "No lag data" : "Waiting for Kafka…"} />
        <DurationChart bars={bars} />
      </div>
      <TimelineChart pipeline={name} bars={bars} now={pipeline.at} />
      {pipeline.halt === null && inProgress(pipeline).length > 0 && <UnfinishedTable pipeline={pipeline} />}
      {pipeline.destinations.length > 0 && <Destinations pipeline={pipeline} />}
      <Transactions name={name} bars={bars} timezone={pipeline.timezone} staleness={staleness.value} />
      <div className="row">
        {before !== null && <button type="button" onClick={() => setParams({ before: null })}>Newest</button>}
        {earlier !== null && <button type="button" onClick={() => setParams({ before: earlier })}>Older</button>}
        {pruned > 0 && earlier === null && <span className="quiet">Transactions up to {pruned} were pruned from the ledger.</span>}
        {timeline.compacted > 0 && <span className="quiet">Transactions up to {timeline.compacted} are compacted.</span>}
      </div>
      <h2>Phase durations</h2>
      <Table label="Phase durations" head={["Phase", "Median", "95th percentile", "Transactions"]} empty="No committed transactions.">
        {timeline.took.map((row) => (
          <tr key={row.phase}>
            <th scope="row">{row.phase === "all" ? "Total, excluding waits" : capitalize(row.phase)}</th>
            <td className="n">{seconds(row.median)}</td>
            <td className="n">{seconds(row.p95)}</td>
            <td className="n">{row.transactions}</td>
          </tr>
        ))}
      </Table>
      <h2>Sinks</h2>
      <Table label="Sinks" head={["Name", "Write mode", "Type", "Expired"]} empty="No sink tables yet.">
        {timeline.sinks.map((sink) => (
          <tr key={`${sink.schema}.${sink.name}`}>
            <th scope="row">{sink.schema}.{sink.name}</th>
            <td>{sink.kind === "accumulate with of" ? "Accumulate (totals of another sink)" : capitalize(sink.kind)}</td>
            <td>{capitalize(sink.shows)}</td>
            <td>{sink.expired_rows ? `${counted(sink.expired_rows, "row")}, up to transaction ${sink.expired_until}` : "–"}</td>
          </tr>
        ))}
      </Table>
      {pipeline.committers.length > 0 && (
        <>
          <h2>Committers</h2>
          <Table label="Committers" head={["Function", "Duration in the last commit"]}>
            {pipeline.committers.map((call) => <tr key={call.function}><th scope="row">{call.function}</th><td className="n">{seconds(call.seconds)}</td></tr>)}
          </Table>
        </>
      )}
      {pipeline.may_move && <PipelineActions pipeline={pipeline} lag={lag} />}
    </ActionDialog>
  );
}

function UnfinishedTable({ pipeline }: { pipeline: Pipeline }) {
  return (
    <>
      <h2>In progress</h2>
      <Table label="In progress" head={["Transaction", "State", "Slices done", "Failures", "Details", ...(pipeline.may_move ? ["Actions"] : [])]}>
        {inProgress(pipeline).map((row) => (
          <tr key={`${row.txid}.${row.revision}`}>
            <th scope="row"><a href={to(pipeline.pipeline, row.txid)}>{named(row.txid, row.revision)}</a>{row.revision > 0 && <small>{row.releases === null ? "Replay" : "Release"}</small>}</th>
            <td><StateBadge of={row} /></td>
            <td className="n">{row.voted} of {row.slices}</td>
            <td className="n">{row.failures}</td>
            <td className="text">{progress(row)}</td>
            {pipeline.may_move && <td className="buttons"><TransactionActions pipeline={pipeline.pipeline} of={row} /></td>}
          </tr>
        ))}
      </Table>
    </>
  );
}

function DestinationStatus({ destination, gaps }: { destination: Destination; gaps: Gap[] }) {
  if (destination.detached_at)
    return (
      <>
        <Badge kind="warning">Detached</Badge>
        <small>By {destination.detached_by} at {timestamp(destination.detached_at)}: {destination.detached_why}</small>
        <Command line={destination.attach_command} />
      </>
    );
  if (!destination.refusal && destination.step >= destination.last) {
    // A copy also lacks what its sink lacks.
    const own = gaps.filter((each) => (each.destination ? each.destination === destination.destination : [null, destination.sink].includes(each.sink)));
    if (own.some((each) => !each.accepted)) return <><Badge kind="warning">Incomplete</Badge><small>Receives new commits, but has a gap</small></>;
    return <><Badge kind="success">Up to date</Badge>{own.length > 0 && <small>Apart from accepted gaps</small>}</>;
  }
  if (destination.next_delivery_at) return <><Badge kind="success">On schedule</Badge><small>Next delivery at {timestamp(destination.next_delivery_at)}</small></>;
  return <>{destination.refusal ? <Badge kind="error">Failed</Badge> : <Badge kind="running">Behind</Badge>}<small>New commits wait for this delivery</small></>;
}

function Destinations({ pipeline }: { pipeline: Pipeline }) {
  return (
    <>
      <h2>Destinations</h2>
      <Table label="Destinations" head={["Destination", "Sink", "Status", "Lag", "Skipped", ...(pipeline.may_move ? ["Actions"] : [])]}>
        {pipeline.destinations.map((each) => (
          <tr key={each.destination}>
            <th scope="row">{each.destination}</th>
            <td>{each.sink}</td>
            <td className="text"><DestinationStatus destination={each} gaps={pipeline.gaps} /></td>
            <td className="n">{counted(each.last - each.step, "commit")}{each.waits_since && <small>Pending for {seconds(between(each.waits_since, pipeline.at))}</small>}</td>
            <td className="n">{counted(each.skipped, "row")}</td>
            {pipeline.may_move && (
              <td className="buttons">
                {!each.detached_at && <ActionButton action={{ name: "detach", label: "Detach", title: `Detach ${each.destination} from ${pipeline.pipeline}`, body: { destination: each.destination }, description: "The pipeline continues without this destination until you attach it again." }} />}
              </td>
            )}
          </tr>
        ))}
      </Table>
    </>
  );
}

function Transactions({ name, bars, timezone, staleness }: { name: string; bars: Bar[]; timezone: string; staleness: Staleness | null }) {
  return (
    <section className="long">
      <h2>Transactions</h2>
      <Table label="Transactions" head={["Transaction", "State", `Time range (${timezone})`, "Code version", "Records", "Changes", "Duration", "DAG run"]} empty="No transactions yet.">
        {bars.map((bar) => (
          <tr key={`${bar.txid}.${bar.revision}`}>
            <th scope="row"><a href={to(name, bar.txid)}>{named(bar.txid, bar.revision)}</a>{bar.revision > 0 && <small>{revisionType(bar)}</small>}</th>
            <td><StateBadge of={bar} />{bar.is_replaced && <small>Replaced</small>}</td>
            <td><Times range={bar.time_range} timezone={timezone} /></td>
            <td><CodeVersion code={bar.code} stale={bar.result !== null && isStale(staleness, bar.txid, bar.code)} /></td>
            <td className="n">{bar.releases === null ? number(bar.result?.records ?? bar.records) : "–"}</td>
            <td className="text"><Figures of={bar} /></td>
            <td className="n">{seconds(between(bar.opened_at, bar.committed_at))}</td>
            <td className="text run"><Run dag={bar.dag_id} run={bar.run_id} /><small>Started {timestamp(bar.opened_at)}</small></td>
          </tr>
        ))}
      </Table>
    </section>
  );
}

const isTxid = (value: number) => Number.isInteger(value) && value >= 1;

function PipelineActions({ pipeline, lag }: { pipeline: Pipeline; lag: Lag | undefined }) {
  const [first, setFirst] = useState(""), [last, setLast] = useState(""), [pauseAfter, setPauseAfter] = useState("");
  const name = pipeline.pipeline;
  const range = { first: Number(first), last: Number(last || first) };
  const isRange = isTxid(range.first) && isTxid(range.last) && range.last >= range.first;
  const target = `${spans(range.first, range.last)} of ${name}`;
  const cancel = `Cancel ${pipeline.releases === 0 ? "replay" : pipeline.releases === pipeline.replays ? "release" : "replay or release"}`;
  return (
    <>
      <h2>Actions</h2>
      <div className="card">
        <div className="row">
          <label>Replay transactions from <input inputMode="numeric" value={first} onChange={(e) => setFirst(e.target.value)} /></label>
          <label>to <input inputMode="numeric" value={last} onChange={(e) => setLast(e.target.value)} /></label>
          <ActionButton disabled={!isRange} action={{ name: "replay", label: "Replay", title: `Replay ${target}`, body: range, description: "Reprocesses these transactions with the current code and replaces their results." }} />
          {pipeline.replays > 0 && <ActionButton disabled={!isRange} action={{ name: "cancel-replay", label: cancel, title: `${cancel} of ${target}`, body: range, description: "Removes queued requests that have not started." }} />}
        </div>
        <div className="row">
          <label>Pause after transaction <input inputMode="numeric" placeholder="Latest" value={pauseAfter} onChange={(e) => setPauseAfter(e.target.value)} /></label>
          {pauseAfter.trim() === "" || isTxid(Number(pauseAfter))
            ? <ActionButton action={{ name: "pause-at", label: "Pause", title: `Pause ${name}`, body: pauseAfter.trim() ? { txid: Number(pauseAfter) } : {}, description: "Transactions up to this one still commit. Later ones do not start or commit. Replays, releases and erasures continue." }} />
            : <span className="quiet">Enter a transaction number or leave the field empty.</span>}
        </div>
        <div className="row">
          <ActionButton action={{ name: "accept-loss", label: "Accept data loss", title: `Accept data loss in ${name}`, destructive: true, body: {}, description: "Continues without the records that Kafka deleted before they were processed, or with a recreated or truncated topic." }} />
          <span className="quiet">{lag?.lost ? `Kafka deleted ${counted(lag.lost, "unprocessed record")}.` : lag?.is_made_again ? "The topic was recreated." : "Use this when a run fails because its records are no longer in Kafka."}</span>
        </div>
      </div>
    </>
  );
}
