// A time series chart.

import { useEffect, useRef, type ReactNode } from "react";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { locale, t } from "../i18n";

const HEIGHT = 150;
/** These have enough contrast in both themes. */
const COLORS = ["#e0692a", "#3b8fd9"];
const AXIS_COLOR = "#8a8480";
const GRID = { stroke: "#8a848026", width: 1 };
const BINARY_STEPS = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);

export interface ChartProps {
  title: string;
  /** Unix seconds. */
  times: number[];
  series: { label: string; values: (number | null)[] }[];
  format: (value: number) => string;
  isBytes: boolean;
}

function options(labels: string[], format: ChartProps["format"], isBytes: boolean, width: number): uPlot.Options {
  const time = (seconds: number, withSeconds: boolean): string =>
    new Date(seconds * 1000).toLocaleTimeString(locale(), {
      hourCycle: "h23",
      timeStyle: withSeconds ? "medium" : "short",
    });
  const axis = { stroke: AXIS_COLOR, grid: GRID, ticks: { show: false }, font: "11px Inter, system-ui, sans-serif" };
  return {
    width,
    height: HEIGHT,
    padding: [10, 16, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "charts" } },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max(max * 1.15, isBytes ? 1024 : 0.004)] } },
    axes: [
      {
        ...axis,
        size: 26,
        space: 80,
        grid: { show: false },
        values: (_plot, ticks, _axis, _space, step) => ticks.map((tick) => time(tick, step < 60)),
      },
      { ...axis, size: 72, incrs: isBytes ? BINARY_STEPS : undefined, values: (_plot, ticks) => ticks.map(format) },
    ],
    series: [
      { label: t("Time"), value: (_plot, seconds: number | null) => (seconds === null ? "" : time(seconds, true)) },
      ...labels.map((label, index) => ({
        label,
        stroke: COLORS[index],
        fill: `${COLORS[index] ?? ""}1f`,
        width: 1.5,
        // A sample between two gaps has no line.
        points: { show: false, size: 4, filter: (plot: uPlot, series: number) => isolated(plot.data[series] ?? []) },
        // Without the cursor, the legend shows the latest sample.
        value: (plot: uPlot, value: number | null, series: number, at: number | null) => {
          const shown = at === null ? Array.from(plot.data[series] ?? []).findLast((sample) => sample != null) : value;
          return shown == null ? "–" : format(shown);
        },
      })),
    ],
  };
}

function isolated(values: ArrayLike<number | null | undefined>): number[] {
  return Array.from(values).flatMap((value, at) =>
    value != null && values[at - 1] == null && values[at + 1] == null ? [at] : [],
  );
}

export default function Chart({ title, times, series, format, isBytes }: ChartProps): ReactNode {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const labels = series.map(({ label }) => label).join("\n");
  useEffect(() => {
    const element = container.current;
    if (!element) return;
    const created = new uPlot(options(labels.split("\n"), format, isBytes, element.clientWidth), [], element);
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [labels, format, isBytes]);
  useEffect(() => plot.current?.setData([times, ...series.map(({ values }) => values)]));
  return (
    <figure className="chart">
      <figcaption>{title}</figcaption>
      <div ref={container} />
    </figure>
  );
}
