import { type FormEvent, useState } from "react";
import { get, type Timeline } from "./api";
import { capitalize, counted, named, number } from "./format";
import { QueryStatus, Badge, Table } from "./components";
import { to, toRecord, useQuery } from "./hooks";

interface Where {
  topic: string | null; partition: number; offset: number; planned_from: number | null; planned_until: number | null;
  is_of_several: boolean; withheld: boolean;
  places: { source: number; topic: string; txid: number; revision: number; state: string; from_offset: number; until_offset: number; lost_why: string | null; sinks: { sink: string; shown: string[]; unknown: string | null }[] }[];
}
interface Origins { sink: string; made: { txid: number; revision: number; topic: string; partition: number | null; offset: number | null }[]; more: boolean; merged: number }

const NO_ROWS: Record<string, string> = {
  not_committed: "Not committed",
  combined: "Aggregated with other records",
  merged: "Compacted into one row per key",
  replaced: "No row: the transform produced none, or a later record replaced it",
  expired: "Expired under the sink's retention",
  direct: "Not in PostgreSQL: filter the destination by this _txid and _offset",
};

/** The search is kept in the URL so that it can be shared. */
function RecordSearch({ name, topics, params }: { name: string; topics: string[]; params: URLSearchParams }) {
  const [turn, setTurn] = useState(0);
  const wanted = params.has("offset");
  function find(event: FormEvent<HTMLFormElement>) {
    event.preventDefault();
    const search = new URLSearchParams([...new FormData(event.currentTarget)].map(([field, value]) => [field, `${value}`]));
    if (`${search}` === `${params}`) setTurn((n) => n + 1);
    else location.hash = `${to(name, "places")}?${search}`;
  }
  return (
    <>
      <form className="row" key={`${params}`} onSubmit={find}>
        {topics.length > 1 && <label>Topic <select name="topic" defaultValue={params.get("topic") ?? topics[0]}>{topics.map((of) => <option key={of}>{of}</option>)}</select></label>}
        <label>Partition <input name="partition" required inputMode="numeric" pattern="\d+" defaultValue={params.get("partition") ?? "0"} /></label>
        <label>Offset <input name="offset" required inputMode="numeric" pattern="\d+" defaultValue={params.get("offset") ?? ""} /></label>
        <button>Find record</button>
      </form>
      {wanted && <RecordResult key={`${params} ${turn}`} name={name} params={params} />}
    </>
  );
}

function RecordResult({ name, params }: { name: string; params: URLSearchParams }) {
  const { value: where, error } = useQuery<Where>(`pipelines/${encodeURIComponent(name)}/where`, Object.fromEntries(params));
  if (!where) return <QueryStatus error={error} loading />;
  if (!where.places.length)
    return <p role="status">No transaction contains offset {number(where.offset)} of partition {where.partition}{where.is_of_several && ` of ${where.topic}`}{where.planned_until === null ? ". No offsets of this partition are planned" : `. Planned offsets: ${number(where.planned_from)} to ${number(where.planned_until)}`}.</p>;
  return where.places.map((place) => (
    <section key={place.source} role="status">
      <p>Transaction <a href={to(name, place.txid)}>{named(place.txid, place.revision)}</a> <Badge kind={place.state}>{capitalize(place.state.toLowerCase())}</Badge> contains this record, in the range {number(place.from_offset)} to {number(place.until_offset)} of {place.topic}.</p>
      {place.lost_why && <p className="note">Removed from the transaction by an operator: {place.lost_why}</p>}
      {where.withheld && <p className="note">Viewing row contents requires permission to edit the DAG.</p>}
      <Table label="Output rows" head={["Sink", "Rows"]}>
        {place.sinks.map((of) => <tr key={of.sink}><th scope="row">{of.sink}</th><td>{of.unknown ? NO_ROWS[of.unknown] ?? of.unknown : where.withheld ? counted(of.shown.length, "row") : of.shown.map((row, n) => <pre key={n}>{row}</pre>)}</td></tr>)}
      </Table>
    </section>
  ));
}

export function LineagePage({ name, params }: { name: string; params: URLSearchParams }) {
  const at = `pipelines/${encodeURIComponent(name)}`;
  const query = useQuery<Timeline>(at, { most: 1 });
  const [origins, setOrigins] = useState<Origins | null>(null);
  const [originsError, setOriginsError] = useState<Error | null>(null);
  const [sink, setSink] = useState(""), [key, setKey] = useState("");
  const pipeline = query.value?.status;
  const sinks = pipeline?.sinks ?? [];

  function trace(event: FormEvent) {
    event.preventDefault();
    const wanted = new URLSearchParams({ sink: sink || sinks[0] || "" });
    for (const one of key.split(/\s*,\s*/).filter(Boolean)) wanted.append("key", one);
    setOrigins(null);
    setOriginsError(null);
    get<Origins>(`${at}/origin?${wanted}`).then(setOrigins, setOriginsError);
  }
  return (
    <>
      <QueryStatus error={query.error} loading={!query.value} />
      <h2>Find the rows of a Kafka record</h2>
      {pipeline && <RecordSearch name={name} topics={[...pipeline.topics, ...pipeline.left_topics]} params={params} />}
      <h2>Trace a row to its source</h2>
      <form className="row" onSubmit={trace}>
        <label>Sink <select value={sink} onChange={(e) => setSink(e.target.value)}>{sinks.map((of) => <option key={of}>{of}</option>)}</select></label>
        <label>Columns <input required placeholder="column=value, column=value" pattern="[^=]+=.*" value={key} onChange={(e) => setKey(e.target.value)} /></label>
        <button>Trace row</button>
      </form>
      <QueryStatus error={originsError} loading={false} />
      {origins && (
        <div role="status">
          <Table label="Source records" head={["Transaction", "Record"]} empty="No committed row matches.">
            {origins.made.map((made, n) => <tr key={n}><th scope="row"><a href={to(name, made.txid)}>{named(made.txid, made.revision)}</a></th><td>{made.offset === null ? "Multiple records" : <a href={toRecord(name, made.topic, made.partition!, made.offset)}>{made.topic}-{made.partition} @ {number(made.offset)}</a>}</td></tr>)}
          </Table>
          {origins.more && <p className="quiet">Only the first matches are shown.</p>}
          {origins.merged > 0 && <p className="quiet">Transactions up to {number(origins.merged)} are compacted, so a match among them can include earlier transactions.</p>}
        </div>
      )}
    </>
  );
}
