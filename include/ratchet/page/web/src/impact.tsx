import { useEffect, useState } from "react";
import { type Comparison, type Impact, type RowCounts, type SinkImpact, postAction } from "./api";
import { Badge, Messages, Table } from "./components";
import { counted, number } from "./format";

const rowsOf = (counts: RowCounts) => counts.added + counts.removed + counts.changed;

function ChangedRows({ impact }: { impact: Impact }) {
  const changed = impact.sinks.filter(rowsOf), unchanged = impact.sinks.filter((each) => !rowsOf(each) && each.sink !== "dead_letters");
  return (
    <div className="long impact">
      {changed.length > 0 && (
        <Table label="Changed rows by date" head={["Sink", `Date (${impact.timezone})`, "Added", "Removed", "Changed"]}>
          {changed.flatMap((sink) => (sink.dates.length ? sink.dates : [{ ...sink, date: "All dates", is_outside: false }]).map((each) => (
            <tr key={`${sink.sink} ${each.date}`}>
              <th scope="row">{sink.sink} {sink.date_column && <small>by {sink.date_column}</small>}</th>
              <td>{each.date ?? "No date"} {each.is_outside && <Badge kind="warning">Not requested</Badge>}</td>
              {[each.added, each.removed, each.changed].map((count, column) => <td key={column} className="n">{number(count)}</td>)}
            </tr>
          )))}
        </Table>
      )}
      {unchanged.length > 0 && <p>No rows would change in {unchanged.map((each) => each.sink).join(", ")}.</p>}
      {impact.direct_sinks.length > 0 && <p>Not compared, because the rows are not in PostgreSQL: {impact.direct_sinks.join(", ")}.</p>}
    </div>
  );
}

function Totals({ sink, isPartial }: { sink: SinkImpact; isPartial: boolean }) {
  const title = `Totals in ${sink.sink}`, more = rowsOf(sink) - sink.totals.length;
  return (
    <div className="long impact">
      <h3>{title}</h3>
      <Table label={title} head={[...Object.keys(sink.totals[0]!.key), "Total", ...(isPartial ? [] : ["Before", "After"]), "Difference"]}>
        {sink.totals.flatMap((total, row) => Object.entries(total.values).map(([name, value]) => (
          <tr key={`${row} ${name}`}>
            {Object.entries(total.key).map(([column, text]) => <td key={column}>{text ?? "null"}</td>)}
            <th scope="row">{name}</th>
            {!isPartial && <td className="n">{total.change === "added" ? "No row" : value.before ?? "null"}</td>}
            {!isPartial && <td className="n">{total.change === "removed" ? "No row" : value.after ?? "null"}</td>}
            <td className="n">{value.difference ?? (isPartial ? "Changes" : "")}</td>
          </tr>
        )))}
      </Table>
      {more > 0 && <p className="quiet">And {counted(more, "more row")}.</p>}
    </div>
  );
}

/** Spark computes the changes, so they arrive after the rest of the preview. */
export function ReplayImpact({ pipeline, body, confirm }: { pipeline: string; body: Record<string, unknown>; confirm: string | null }) {
  const [result, setResult] = useState<Comparison | null>(null);
  useEffect(() => {
    postAction<Comparison>(pipeline, "compare-replay", { ...body, confirm })
      .then(setResult, (failed: Error) => setResult({ impact: null, warnings: [`The rows were not compared: ${failed.message}`] }));
  }, [pipeline, body, confirm]);
  const impact = result?.impact;
  return (
    <>
      <h3>Changed rows</h3>
      <div aria-live="polite">
        {!result && <p className="quiet">Running the transform to compare the rows…</p>}
        {!!result?.warnings.length && <div className="note"><Messages lines={result.warnings} /></div>}
      </div>
      {impact && <ChangedRows impact={impact} />}
      {impact?.sinks.filter((sink) => sink.totals.length).map((sink) => <Totals key={sink.sink} sink={sink} isPartial={impact.not_compared.length > 0} />)}
    </>
  );
}
