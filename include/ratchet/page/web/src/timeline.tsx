import { useLayoutEffect, useRef, useState } from "react";
import type { Bar, Phase } from "./api";
import { between, capitalize, clock, counted, timestamp, named, seconds } from "./format";
import { to } from "./hooks";

/** Rows shrink to fit this height in pixels, down to a minimum. */
const HEIGHT = 300;
/** The minimum width in pixels, which keeps an instantaneous phase visible. */
const MIN_WIDTH = 3;

const untilOf = (phase: Phase, now: string) => phase.until ?? now;

/** A failed revision does not halt its pipeline. */
const nameOf = (bar: Bar, phase: Phase) => (bar.revision && phase.name === "halted" ? "given up" : phase.name);
const classOf = (name: string) => name.replace(" ", "-");

function describe(bar: Bar, now: string): string {
  const durations = bar.phases.map((p) => (p.since === p.until ? nameOf(bar, p) : `${nameOf(bar, p)} ${seconds(between(p.since, untilOf(p, now)))}`)).join(", ");
  const waits = bar.waits === "turn" ? `, waiting for transaction ${bar.before}` : "";
  const read = bar.records === null ? `${counted(bar.offsets, "offset")} planned` : counted(bar.records, "record");
  return `Transaction ${named(bar.txid, bar.revision)}: ${bar.revision && bar.halted_at ? "given up" : bar.state.toLowerCase()}, started ${timestamp(bar.opened_at)}, ${durations}${waits}, ${read}`;
}

/** A Gantt chart with an arrow from each waiting transaction to its blocker. It is SVG so that each row is a link. */
export function TimelineChart({ pipeline, bars, now }: { pipeline: string; bars: Bar[]; now: string }) {
  const frame = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(900);
  useLayoutEffect(() => {
    if (!frame.current) return;
    const observer = new ResizeObserver(([entry]) => entry && setWidth(Math.max(240, Math.round(entry.contentRect.width))));
    observer.observe(frame.current);
    return () => observer.disconnect();
  }, [bars.length === 0]);
  if (!bars.length) return null;
  const left = 76, intervals = Math.max(1, Math.floor(width / 180));
  const first = Math.min(...bars.map((bar) => Date.parse(bar.opened_at)));
  const last = Math.max(...bars.flatMap((bar) => bar.phases.map((p) => Date.parse(untilOf(p, now)))), first + 1000);
  const x = (at: string) => left + ((Date.parse(at) - first) / (last - first)) * (width - left - 10);
  const row = Math.max(8, Math.min(22, HEIGHT / bars.length)), labelEvery = Math.ceil(14 / row);
  const y = new Map(bars.map((bar, n) => [`${bar.txid}.${bar.revision}`, n * row + 4]));
  const height = bars.length * row + 4;
  const shown = new Set(bars.flatMap((bar) => bar.phases.map((p) => nameOf(bar, p))));
  const ticks = Array.from({ length: intervals + 1 }, (_, n) => ({ x: left + ((width - left - 10) * n) / intervals, time: first + ((last - first) * n) / intervals }));
  return (
    <figure className="card">
      <figcaption>Timeline<small>Phases by time (UTC), from {timestamp(new Date(first).toISOString())}</small></figcaption>
      <div ref={frame}>
        <svg className="bars" viewBox={`0 0 ${width} 20`} aria-hidden="true">
          <text y={13}>Transaction</text>
          {ticks.map((tick, n) => <text key={n} x={tick.x} y={13} textAnchor={n === 0 ? "start" : n === intervals ? "end" : "middle"}>{clock(tick.time, last - first)}</text>)}
        </svg>
        <svg className="bars" viewBox={`0 0 ${width} ${height}`} role="list" aria-label="Transactions over time, newest first">
          {ticks.map((tick) => <line key={tick.x} x1={tick.x} x2={tick.x} y2={height} />)}
          {bars.map((bar, index) => {
            const top = y.get(`${bar.txid}.${bar.revision}`) ?? 0;
            const waitsAt = bar.waits === "turn" && bar.before !== null ? y.get(`${bar.before}.0`) : undefined;
            const end = bar.phases.at(-1);
            return (
              <g key={`${bar.txid}.${bar.revision}`} role="listitem">
                <a href={to(pipeline, bar.txid)} aria-label={describe(bar, now)}>
                  <title>{describe(bar, now)}</title>
                  <rect x={0} y={top - row * 0.15} width={width} height={row} className="hit" />
                  {index % labelEvery === 0 && <text x={left - 8} y={top + row * 0.35 + 4} textAnchor="end">{bar.revision ? `${bar.txid} r${bar.revision}` : bar.txid}</text>}
                  {bar.phases.map((p, n) => {
                    const wide = x(untilOf(p, now)) - x(p.since);
                    return <rect key={n} x={x(p.since)} y={top} height={row * 0.7} rx={2} className={classOf(nameOf(bar, p))}
                      width={["process", "halted", "voided", "aborted"].includes(p.name) ? Math.max(wide, MIN_WIDTH) : Math.max(wide, 0)} />;
                  })}
                  {waitsAt !== undefined && end && <path className="arrow" d={`M ${x(untilOf(end, now))} ${top + row * 0.35} V ${waitsAt + row * 0.5}`} markerEnd="url(#head)" />}
                </a>
              </g>
            );
          })}
          <defs><marker id="head" viewBox="0 0 6 6" refX="3" refY="3" markerWidth="6" markerHeight="6" orient="auto"><path d="M0 0 L6 3 L0 6 z" className="arrowhead" /></marker></defs>
        </svg>
      </div>
      <p className="legend" aria-hidden="true">
        {["start", "process", "wait", "commit", ...["aborted", "halted", "given up", "voided"].filter((name) => shown.has(name))].map((name) => <span key={name}><i className={`swatch ${classOf(name)}`} />{capitalize(name)}</span>)}
      </p>
    </figure>
  );
}
