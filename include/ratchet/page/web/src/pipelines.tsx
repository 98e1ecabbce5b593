import { useState } from "react";
import type { Lags, Pipelines } from "./api";
import { QueryStatus, Table } from "./components";
import { to, useQuery } from "./hooks";
import { differencesOf, useMirrors } from "./mirrors";
import { DeadLetters, InProgress, LagValue, LastCommit, Retention, Status, Throughput, severity } from "./status";

export function PipelinesPage() {
  const query = useQuery<Pipelines>("pipelines", {}, 5);
  const lags = useQuery<Lags>("lag", {}, 15);
  const mirrors = useMirrors();
  const [search, setSearch] = useState("");
  const lagByName = new Map(lags.value?.lags.map((lag) => [lag.pipeline, lag]));
  const pipelines = query.value?.pipelines ?? [];
  const matches = pipelines
    .filter((each) => each.pipeline.includes(search.trim()))
    .sort((a, b) => severity(a, differencesOf(mirrors, a.pipeline)) - severity(b, differencesOf(mirrors, b.pipeline)) || a.pipeline.localeCompare(b.pipeline));
  const errors = [...(query.value?.unknown ?? []), ...(lags.value?.unknown ?? []), ...(mirrors.value?.unknown ?? [])];
  return (
    <>
      <QueryStatus error={query.error} loading={!query.value} />
      {errors.map((error, n) => <p key={n} role="alert" className="fault">{error.code}: {error.message} ({error.pipelines.join(", ")})</p>)}
      {query.value && (
        <>
          <input type="search" aria-label="Search pipelines" placeholder="Search pipelines" value={search} onChange={(e) => setSearch(e.target.value)} />
          <Table label="All pipelines" head={["Pipeline", "Status", "Dead letters", "Lag", "Throughput", "Retention", "In progress", "Last commit"]}
            empty={pipelines.length ? `No pipelines match “${search.trim()}”.` : "There are no pipelines that you have permission to view."}>
            {matches.map((each) => (
              <tr key={each.pipeline}>
                <th scope="row"><a href={to(each.pipeline)}>{each.pipeline}</a></th>
                <td><Status pipeline={each} differences={differencesOf(mirrors, each.pipeline)} /></td>
                <td className="n"><DeadLetters pipeline={each} /></td>
                <td className="n"><LagValue lag={lagByName.get(each.pipeline)} /></td>
                <td className="n"><Throughput pipeline={each} /></td>
                <td className="n"><Retention lag={lagByName.get(each.pipeline)} now={each.at} /></td>
                <td className="n"><InProgress pipeline={each} /></td>
                <td className="n"><LastCommit pipeline={each} /></td>
              </tr>
            ))}
          </Table>
        </>
      )}
    </>
  );
}
