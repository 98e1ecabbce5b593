import { useState } from "react";
import { type Counts, type Letter, type Letters, url } from "./api";
import { counted, timestamp, number, span, spans } from "./format";
import { ActionButton, ActionDialog } from "./actions";
import { QueryStatus, Table } from "./components";
import { to, toRecord, useQuery } from "./hooks";

// Shown verbatim: parsing the JSON would turn 8.00 into 8 and round numbers of more than 15 digits.
function text(of: string | null, base64: string | null, raw: boolean): string {
  if (base64 === null) return "null";
  return raw || of === null ? base64 : of;
}

function LetterRow({ name, letter, raw }: { name: string; letter: Letter; raw: boolean }) {
  return (
    <tr>
      <th scope="row"><a href={toRecord(name, letter.topic, letter.partition, letter.offset)}>{letter.topic}-{letter.partition} @ {number(letter.offset)}</a></th>
      <td className="n"><a href={to(name, letter.txid)}>{letter.txid}</a></td>
      <td>{letter.reason}</td>
      <td><pre>{text(letter.key_text, letter.key_base64, raw)}</pre></td>
      <td><pre>{text(letter.value_text, letter.value_base64, raw)}</pre>{letter.value_size !== null && letter.value_base64 !== null && letter.value_size > 10_000 && <p className="quiet">First 10,000 of {number(letter.value_size)} bytes</p>}</td>
      <td>{letter.headers.map((h) => `${h.key.replaceAll("\u0000", "\\u0000")}=${h.text ?? h.base64}`).join(", ") || "–"}</td>
      <td>{timestamp(letter.timestamp)}</td>
    </tr>
  );
}

/** The action that releases the dead letters matching the filter. */
function releaseOf(name: string, filter: { reason: string | null; txid: string | null }) {
  const of = filter.txid === null ? {} : { first: Number(filter.txid), last: Number(filter.txid) };
  return {
    name: "release", label: "Release", title: `Release dead letters of ${filter.txid === null ? name : `transaction ${filter.txid} of ${name}`}`,
    description: `Reprocesses the stored dead letters${filter.reason ? " whose reason contains the selected text" : ""} with the current code. Records that succeed join their original transaction; the others remain dead letters.`,
    body: { ...of, error: filter.reason ?? "" },
  };
}

export function LettersPage({ name, txid }: { name: string; txid: string | null }) {
  const [reason, setReason] = useState<string | null>(null);
  const [txidFilter, setTxidFilter] = useState(txid ?? "");
  const [after, setAfter] = useState<string | null>(null);
  const [raw, setRaw] = useState(false);
  const at = `pipelines/${encodeURIComponent(name)}/letters`;
  const filter = { reason, txid: /^\d+$/.test(txidFilter) ? txidFilter : null };
  const counts = useQuery<Counts>(`${at}/counts`);
  const page = useQuery<Letters>(at, { ...filter, after });
  const chosen = counts.value?.reasons.find((r) => r.reason === reason);
  function choose(wanted: string | null) {
    setReason(wanted);
    setAfter(null);
  }
  return (
    <ActionDialog pipeline={name} onClose={() => { counts.refresh(); page.refresh(); }}>
      <QueryStatus error={counts.error ?? page.error} loading={!counts.value || !page.value} />
      {counts.value && (
        <>
          <p>{!counts.value.is_all && "At least "}{counted(counts.value.counted, "dead letter")}</p>
          {counts.value.asked.map((a) => <p key={a.who + a.reason + a.error} role="status" className="note">Release queued for {spans(a.first_txid, a.last_txid)}{a.transactions < a.last_txid - a.first_txid + 1 && ` (${number(a.transactions)} of them)`}{a.error && `, matching “${a.error}”`}. Requested by {a.who}: {a.reason}</p>)}
          {counts.value.going_on.map((of) => <p key={of} role="status" className="note">Release running for transaction <a href={to(name, of)}>{of}</a>.</p>)}
          {reason !== null && (
            <p role="status" className="note row"><span>Filtered by reason ({number(chosen?.letters ?? 0)} of {number(counts.value.counted)}): {reason}</span> <button type="button" onClick={() => choose(null)}>Clear filter</button></p>
          )}
          {[...new Set(counts.value.reasons.map((r) => r.remedy))].map((remedy) => remedy && <p key={remedy} className="note">{remedy}. Then deploy the spec and release the dead letters.</p>)}
          <h2>By reason</h2>
          <Table label="By reason" head={["Reason", "Records", "Transactions", "Actions"]} empty="No dead letters.">
            {counts.value.reasons.map((r) => (
              <tr key={r.reason}>
                <th scope="row">{r.reason}</th><td className="n">{number(r.letters)}</td><td className="n">{span(r.first_txid, r.last_txid)}</td>
                <td className="n"><button type="button" aria-pressed={reason === r.reason} onClick={() => choose(reason === r.reason ? null : r.reason)}>Filter</button></td>
              </tr>
            ))}
          </Table>
        </>
      )}
      <h2>Records</h2>
      <div className="row">
        <label>Transaction <input inputMode="numeric" value={txidFilter} onChange={(e) => { setTxidFilter(e.target.value); setAfter(null); }} /></label>
        <label><input type="checkbox" checked={raw} onChange={(e) => setRaw(e.target.checked)} /> Show as Base64</label>
        <a href={url(`${at}/download`, filter)} download>Download</a>
        {counts.value?.may_move && counts.value.counted > 0 && <ActionButton action={releaseOf(name, filter)} />}
      </div>
      {page.value?.withheld && <p className="note">Viewing record contents requires permission to edit the DAG.</p>}
      {page.value && (
        <Table label="Dead letters" head={["Record", "Transaction", "Reason", "Key", "Value", "Headers", "Timestamp"]} empty="No matching records.">
          {page.value.letters.map((letter) => <LetterRow key={`${letter.topic}.${letter.partition}.${letter.offset}.${letter.txid}`} name={name} letter={letter} raw={raw} />)}
        </Table>
      )}
      <div className="row">
        {after !== null && <button type="button" onClick={() => setAfter(null)}>Newest</button>}
        {page.value?.next && <button type="button" onClick={() => setAfter(page.value?.next ?? null)}>Older</button>}
      </div>
    </ActionDialog>
  );
}
