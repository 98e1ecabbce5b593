import type { Gap } from "./api";
import { Message, Table } from "./components";
import { counted, timestamp } from "./format";

/** The rows that sinks and destinations lack. Accepted gaps stay listed, but do not alert. */
export function Gaps({ gaps }: { gaps: Gap[] }) {
  const accepted = gaps.filter((each) => each.accepted);
  return (
    <>
      {gaps.filter((each) => !each.accepted).map((each, index) => (
        <div key={index} role={each.wrong ? "alert" : "status"} className={each.wrong ? "fault" : "note"}>
          <strong>{each.wrong ? "Wrong rows" : "Incomplete"}: {each.destination ?? each.sink}</strong>
          <dl>
            <dt>Gap</dt><dd>{each.problem}</dd>
            <dt>Remedy</dt><dd><Message text={each.remedy ?? ""} /></dd>
          </dl>
        </div>
      ))}
      {accepted.length > 0 && (
        <details>
          <summary>{counted(accepted.length, "accepted gap")}</summary>
          <Table label="Accepted gaps" head={["Gap", "Accepted by", "Reason"]}>
            {accepted.map(({ problem, accepted: by }, index) => (
              <tr key={index}>
                <td className="text">{problem}</td>
                <td>{by!.who}<small>{timestamp(by!.at)}</small></td>
                <td className="text">{by!.reason}</td>
              </tr>
            ))}
          </Table>
        </details>
      )}
    </>
  );
}
