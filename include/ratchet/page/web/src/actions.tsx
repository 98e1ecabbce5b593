import { createContext, type ReactNode, useContext, useEffect, useRef, useState } from "react";
import { type ActionResult, type Unfinished, postAction } from "./api";
import { called } from "./format";
import { Message } from "./components";

/** An operator action. A `destructive` one discards records or finished work. */
export interface Action { name: string; label: string; title: string; description: string; body: Record<string, unknown>; destructive?: boolean }

const Summary = ({ lines }: { lines: string[] }) => <ul>{lines.map((line) => <li key={line}><Message text={line} /></li>)}</ul>;

const OpenDialog = createContext<(action: Action) => void>(() => undefined);

/** Opens the action's preview. */
export function ActionButton({ action, disabled }: { action: Action; disabled?: boolean }) {
  const open = useContext(OpenDialog);
  return <button type="button" className={action.destructive ? "destructive" : undefined} disabled={disabled} onClick={() => open(action)}>{action.label}</button>;
}

/** The actions available for an unfinished transaction or revision. */
export function TransactionActions({ pipeline, of }: { pipeline: string; of: Unfinished }) {
  const title = (label: string) => `${label} ${called(of.txid, of.revision)} of ${pipeline}`;
  return (
    <>
      {of.halted_at && <ActionButton action={{ name: "retry", label: "Retry", title: title("Retry"), body: { txid: of.txid }, description: "Clears the failure. The next DAG run processes this transaction again." }} />}
      {of.revision === 0 && of.state === "OPEN" && <ActionButton action={{ name: "abort", label: "Abort", title: title("Abort"), destructive: true, body: { txid: of.txid }, description: "Discards the uncommitted output. The next DAG run processes this transaction again." }} />}
      {of.revision === 0 && <ActionButton action={{ name: "void", label: "Void", title: title("Void"), destructive: true, body: { txid: of.txid }, description: "Skips this transaction. The pipeline continues without its records." }} />}
    </>
  );
}

/** One dialog for the whole page, because an action can remove the row that holds its button. */
export function ActionDialog({ pipeline, onClose, children }: { pipeline: string; onClose: () => void; children: ReactNode }) {
  const [action, setAction] = useState<Action | null>(null);
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    if (action) dialog.current?.showModal();
  }, [action]);
  return (
    <OpenDialog.Provider value={setAction}>
      {children}
      <dialog ref={dialog} aria-labelledby="action-title" onClose={() => { setAction(null); onClose(); }}>
        {action && <ActionForm pipeline={pipeline} action={action} close={() => dialog.current?.close()} />}
      </dialog>
    </OpenDialog.Provider>
  );
}

/** Applies the action only with a reason, and only if its effect still matches the preview. */
function ActionForm({ pipeline, action, close }: { pipeline: string; action: Action; close: () => void }) {
  const [preview, setPreview] = useState<ActionResult | null>(null);
  const [result, setResult] = useState<ActionResult | null>(null);
  const [error, setError] = useState<string | null>(null);
  const [reason, setReason] = useState("");
  const [busy, setBusy] = useState(false);

  const dryRun = () => postAction(pipeline, action.name, { ...action.body, dry_run: true });
  useEffect(() => {
    let cancelled = false;
    dryRun().then((response) => cancelled || setPreview(response), (failed: Error) => cancelled || setError(failed.message));
    return () => { cancelled = true; };
  }, [pipeline, action]);

  async function apply() {
    setBusy(true);
    setError(null);
    try {
      setResult(await postAction(pipeline, action.name, { ...action.body, dry_run: false, reason, confirm: preview?.confirm }));
    } catch (failed) {
      setError((failed as Error).message);
      setPreview(await dryRun().catch(() => null));
    }
    setBusy(false);
  }
  return (
    <form onSubmit={(event) => { event.preventDefault(); if (!result && !busy) void apply(); }}>
      <h2 id="action-title">{action.title}</h2>
      <p>{action.description}</p>
      {error && <p role="alert" className="fault"><Message text={error} /></p>}
      {result ? (
        <div role="status"><h3>Done</h3><Summary lines={result.summary} /></div>
      ) : preview ? (
        <>
          <h3>Preview</h3>
          <Summary lines={preview.summary} />
          <p className="quiet">Nothing changes until you confirm.</p>
          <label>Reason (saved in the audit log)
            <input required value={reason} onChange={(e) => setReason(e.target.value)} maxLength={500} /></label>
        </>
      ) : (
        !error && <p role="status" className="quiet">Loading preview…</p>
      )}
      <div className="row">
        <button type="button" onClick={close}>{result || error ? "Close" : "Cancel"}</button>
        {!result && <button className={action.destructive ? "primary destructive" : "primary"} disabled={busy || !preview || !reason.trim()}>{action.label}</button>}
      </div>
    </form>
  );
}
