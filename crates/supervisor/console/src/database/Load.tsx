// The plots of a database's load, commit latency and lag.

import { useState } from "preact/hooks";
import { usePoll } from "../api/hooks";
import type { Database, Sample } from "../api/messages";
import { moment } from "../format";
import { Card, Choice, Notice } from "../ui/basics";
import { Plot } from "../ui/Plot";

const INTERVAL_MS = 2000;
/** A longer time without a sample was a sleep, which interrupts the lines. */
const MAX_STEP_MS = 15_000;
/** The plots show at most this much time before the last sample. */
const SPANS_MS = { "5 min": 300_000, "1 hour": 3_600_000, "1 day": 86_400_000 };

const PLOTS: { title: string; unit: string; empty?: string; value: (sample: Sample) => number | null }[] = [
  { title: "Commits", unit: "/ s", value: (sample) => sample.commits_per_second },
  {
    title: "Commit latency",
    unit: "ms",
    empty: "No commits",
    value: (sample) => sample.commit_latency_ms ?? null,
  },
  { title: "Replica lag", unit: "ms", empty: "No replicas", value: (sample) => sample.lag_ms ?? null },
  { title: "CPU", unit: "cores", value: (sample) => sample.cpu_cores },
  { title: "Memory", unit: "MB", value: (sample) => sample.memory_bytes / 2 ** 20 },
  { title: "Connections", unit: "", value: (sample) => sample.connections },
];

export function Load({ database }: { database: Database }) {
  const { data: samples, error } = usePoll<Sample[]>(`databases/${database.name}/samples`, INTERVAL_MS);
  const [span, setSpan] = useState(SPANS_MS["5 min"]);
  const last = samples?.at(-1)?.time_ms ?? 0;
  const points = withGaps(samples?.filter(({ time_ms }) => last - time_ms <= span) ?? []);
  const times = points.map(({ time }) => time);
  const isLive = database.computes.length > 0 && !error;
  const controls = (
    <>
      {!isLive && `Until ${moment(last)}`}
      <Choice options={SPANS_MS} value={span} onChange={setSpan} />
    </>
  );
  return (
    <Card title="Load" aside={last > 0 && controls}>
      <Notice>{!samples && error}</Notice>
      {!last && !isLive ? (
        <p class="placeholder">Plots appear while the database is awake.</p>
      ) : (
        <div class="columns">
          {PLOTS.map(({ value, ...plot }) => (
            <Plot
              key={plot.title}
              empty="No samples yet"
              {...plot}
              isLive={isLive}
              times={times}
              values={points.map(({ sample }) => sample && value(sample))}
            />
          ))}
        </div>
      )}
    </Card>
  );
}

export function withGaps<T extends { time_ms: number }>(samples: T[]) {
  const points: { time: number; sample: T | null }[] = [];
  for (const sample of samples) {
    const previous = points.at(-1)?.time ?? sample.time_ms;
    if (sample.time_ms - previous > MAX_STEP_MS) points.push({ time: previous + 1, sample: null });
    // The supervisor's clock may have been set back.
    if (sample.time_ms < previous) points.length = 0;
    points.push({ time: sample.time_ms, sample });
  }
  return points;
}
