// One value over time. The pointer selects the same moment in all plots.

import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { useEventValue } from "../api/hooks";
import { DASH, clock, number } from "../format";

const HEIGHT = 104;
const MIN_SPAN_MS = 60_000;
const darkScheme = matchMedia("(prefers-color-scheme: dark)");
const isDark = () => darkScheme.matches;

interface Props {
  title: string;
  unit: string;
  /** The text for a plot without values. */
  empty: string;
  /** Whether the last value is the present one. */
  isLive: boolean;
  times: number[];
  values: (number | null)[];
}

export function Plot({ title, unit, empty, isLive, times, values }: Props) {
  const area = useRef<HTMLDivElement>(null);
  const [plot, setPlot] = useState<uPlot>();
  const [selected, select] = useState(-1);
  const scheme = useEventValue(darkScheme, "change", isDark);
  const hasValues = values.some((value) => value !== null);
  useEffect(() => {
    const element = area.current;
    if (!element || !hasValues) return undefined;
    const created = new uPlot(options(element, select), [[], []], element);
    const observer = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    observer.observe(element);
    setPlot(created);
    return () => {
      observer.disconnect();
      created.destroy();
      setPlot(undefined);
    };
  }, [scheme, hasValues]);
  useEffect(() => plot?.setData([times, values]), [plot, times, values]);

  const time = times[selected];
  const value = time || isLive ? values.at(selected) : null;
  return (
    <figure class="plot" aria-label={title}>
      <figcaption>
        <span class="muted">
          {title} {time && `at ${clock(time)}`}
        </span>
        <strong>{typeof value === "number" ? `${number(value)} ${unit}` : DASH}</strong>
      </figcaption>
      <div ref={area} style={{ height: `${HEIGHT}px` }}>
        {!hasValues && <p class="placeholder">{empty}</p>}
      </div>
    </figure>
  );
}

function options(element: HTMLElement, select: (index: number) => void): uPlot.Options {
  const style = getComputedStyle(element);
  const color = (name: string) => style.getPropertyValue(name).trim();
  const axis = { stroke: color("--muted"), font: `11px ${style.fontFamily}`, ticks: { show: false } };
  const timeLabels = (_: uPlot, ticks: number[]) => {
    const hasSeconds = ticks.some((tick) => tick % 60_000 !== 0);
    return ticks.map((tick) => clock(tick).slice(0, hasSeconds ? 8 : 5));
  };
  return {
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [8, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "plots" } },
    hooks: { setCursor: [(plot) => select(plot.cursor.idx ?? -1)] },
    scales: {
      x: {
        range: ({ data: [times] }) => {
          const last = times[times.length - 1] ?? 0;
          return [Math.min(times[0] ?? 0, last - MIN_SPAN_MS), last];
        },
      },
      y: { range: (_plot, _min, max) => [0, Math.max(max * 1.15, 1)] },
    },
    axes: [
      { ...axis, size: 20, space: 60, grid: { show: false }, values: timeLabels },
      {
        ...axis,
        size: 44,
        space: 18,
        grid: { stroke: color("--line"), width: 1 },
        values: (_, ticks) => ticks.map(number),
      },
    ],
    series: [
      {},
      {
        stroke: color("--accent"),
        fill: `${color("--accent")}1c`,
        width: 1.5,
        points: { show: true, size: 4, filter: isolatedPoints },
      },
    ],
  };
}

/** A value between two gaps is part of no line, so it needs a dot. */
function isolatedPoints(plot: uPlot) {
  const has = (index: number) => typeof plot.data[1]?.[index] === "number";
  return [...plot.data[0].keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
}
