import type { ReplayWindow, WindowPart } from "./api";
import { Badge, Command, Messages, Stats, Table, Times } from "./components";
import { bytes, capitalize, counted, span } from "./format";
import type { Query } from "./hooks";

const LISTED = 5;

function Source({ part, kafkaChecked }: { part: WindowPart; kafkaChecked: boolean }) {
  if (part.why_not) return <><Badge kind="warning">No</Badge> {capitalize(part.why_not)}</>;
  if (part.kept || kafkaChecked) return <><Badge kind="success">Yes</Badge> From {part.kept ? "kept records" : "Kafka"}</>;
  return <><Badge kind="neutral">Unchecked</Badge> If Kafka still has the records</>;
}

/** How far back the pipeline can be corrected, what limits that, and the space used. */
export function Corrections({ name, query }: { name: string; query: Query<{ replay_window: ReplayWindow | null }> }) {
  if (query.error) return <p className="note">Could not check how far back the pipeline can be corrected: {query.error.message}</p>;
  const result = query.value?.replay_window;
  if (!result) return null;
  const { storage } = result;
  return (
    <section>
      <h2>Corrections</h2>
      <Table label="Corrections" head={["Transactions", `Time range (${result.timezone})`, "Can be corrected"]}>
        {result.parts.map((part) => (
          <tr key={String(part.txids[0])}>
            <th scope="row">{part.txids.slice(0, LISTED).map((each) => span(...each)).join(", ")}{part.txids.length > LISTED && ` and ${counted(part.txids.length - LISTED, "more range")}`}</th>
            <td>{part.undated && part.time_range && "At least "}<Times range={part.time_range} timezone={result.timezone} /></td>
            <td className="text"><Source part={part} kafkaChecked={result.kafka_checked} /></td>
          </tr>
        ))}
      </Table>
      {result.sampled && <p className="quiet">These ranges come from a sample. Check every transaction with <Command line={`ratchet status ${name} --all`} /></p>}
      <Stats items={[
        ["Time limit", result.limits.join(", ") || "None"],
        ["Kept records", storage.transactions ? <>{bytes(storage.bytes)}<small>{counted(storage.records, "record")}</small></> : "None"],
        ["Deltas", <>{storage.delta_bytes === 0 ? "None" : bytes(storage.delta_bytes)}{storage.held_deltas > 0 && <small>{counted(storage.held_deltas, "transaction")} held beyond keep_deltas</small>}</>],
      ]} />
      {storage.notices.length > 0 && <div className="note"><Messages lines={storage.notices.map(capitalize)} /></div>}
    </section>
  );
}
