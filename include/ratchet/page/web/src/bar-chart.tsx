import { BarController, BarElement, CategoryScale, Chart, Legend, LinearScale, Tooltip } from "chart.js";
import { type KeyboardEvent, useEffect, useRef, useState, useSyncExternalStore } from "react";

Chart.register(BarController, BarElement, CategoryScale, Legend, LinearScale, Tooltip);

interface Props {
  title: string;
  subtitle: string;
  xTitle: string;
  yTitle: string;
  /** The axis label and tooltip heading of each bar. */
  columns: { label: string; heading: string }[];
  /** Stacked in this order. `color` names a CSS variable. */
  series: { label: string; color: string; values: number[] }[];
  format: (value: number) => string;
  integers?: boolean;
  /** Shown when there are no columns. */
  empty: string;
}

function onThemeChange(notify: () => void) {
  const observer = new MutationObserver(notify);
  observer.observe(document.documentElement, { attributeFilter: ["data-theme"] });
  return () => observer.disconnect();
}

export function BarChart(props: Props) {
  return (
    <figure className="card">
      <figcaption>{props.title}<small>{props.subtitle}</small></figcaption>
      {props.columns.length ? <Plot {...props} /> : <p className="plot empty">{props.empty}</p>}
    </figure>
  );
}

/** The arrow keys move the tooltip, and a live region repeats it for screen readers. */
function Plot({ title, xTitle, yTitle, columns, series, format, integers }: Props) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const instance = useRef<Chart<"bar"> | null>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const theme = useSyncExternalStore(onThemeChange, () => document.documentElement.dataset.theme);
  const last = columns.length - 1, selected = cursor === null ? null : Math.min(cursor, last);
  // Compared by value, so that a refresh without new data leaves the tooltip open.
  const data = JSON.stringify([columns, series]);

  useEffect(() => {
    Chart.defaults.font.family = getComputedStyle(document.body).fontFamily;
    const chart = new Chart(canvas.current!, { type: "bar", data: { datasets: [] }, options: { maintainAspectRatio: false, animation: false } });
    instance.current = chart;
    return () => chart.destroy();
  }, []);

  useEffect(() => {
    const chart = instance.current!;
    const variable = (name: string) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
    const color = variable("muted"), lines = { color: variable("border") };
    chart.data.labels = columns.map((column) => column.label);
    // Reusing a dataset keeps it hidden if the user switched it off in the legend.
    chart.data.datasets = series.map(({ label, values, color }) =>
      Object.assign(chart.data.datasets.find((old) => old.label === label) ?? {}, { label, data: [...values], backgroundColor: variable(color), maxBarThickness: 40 }));
    chart.options = {
      animation: false,
      responsive: true,
      maintainAspectRatio: false,
      locale: "en-US",
      interaction: { mode: "index", intersect: false },
      scales: {
        x: { stacked: true, title: { display: true, text: xTitle, color }, ticks: { color, maxRotation: 0, autoSkipPadding: 14 }, grid: { display: false }, border: lines },
        y: { stacked: true, beginAtZero: true, title: { display: true, text: yTitle, color }, ticks: { color, maxTicksLimit: 6, precision: integers ? 0 : undefined }, grid: lines, border: lines },
      },
      plugins: {
        legend: { position: "bottom", labels: { color, boxWidth: 10, boxHeight: 10 } },
        tooltip: { callbacks: { title: ([item]) => item && columns[item.dataIndex]?.heading, label: (item) => `${item.dataset.label}: ${format(item.parsed.y ?? 0)}` } },
      },
    };
    chart.update();
  }, [data, theme]);

  useEffect(() => {
    const chart = instance.current!;
    chart.tooltip?.setActiveElements(selected === null ? [] : series.map((_, datasetIndex) => ({ datasetIndex, index: selected })), { x: 0, y: 0 });
    chart.render();
  }, [selected, data]);

  function onKeyDown(event: KeyboardEvent) {
    const next = { ArrowLeft: (selected ?? last + 1) - 1, ArrowRight: (selected ?? -1) + 1, Home: 0, End: last, Escape: null }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    setCursor(next === null ? null : Math.max(0, Math.min(next, last)));
  }
  return (
    <div className="plot">
      <canvas ref={canvas} role="img" tabIndex={0} aria-label={`${title} chart. Use the arrow keys to read its values.`} onKeyDown={onKeyDown} onBlur={() => setCursor(null)} />
      <span className="visually-hidden" aria-live="polite">
        {selected !== null && `${columns[selected]?.heading}. ${series.map((each) => `${each.label}: ${format(each.values[selected] ?? 0)}`).join(", ")}`}
      </span>
    </div>
  );
}
