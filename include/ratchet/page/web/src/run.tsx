import { useEffect } from "react";
import { QueryStatus } from "./components";
import { to, useQuery } from "./hooks";

interface Runs { runs: { txid: number; revision: number }[] }

/** Redirects from a DAG run to its latest transaction. */
export function RunPage({ name, run }: { name: string; run: string }) {
  const query = useQuery<Runs>(`pipelines/${encodeURIComponent(name)}/runs`, { run_id: run }, 5);
  const txid = query.value?.runs[0]?.txid ?? null;
  useEffect(() => {
    if (txid !== null) location.replace(to(name, txid));
  }, [name, txid]);
  return (
    <>
      <h2>Run {run}</h2>
      <QueryStatus error={query.error} loading={!query.value} />
      {query.value && txid === null && <p>This run has no transaction. It has not started yet or had nothing to process; see the log of its <code>begin</code> task.</p>}
    </>
  );
}
