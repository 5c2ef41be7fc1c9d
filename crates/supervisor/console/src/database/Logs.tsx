// The end of the computes' logs. Any client can write to them, so their lines are only ever text.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { usePoll } from "../api/hooks";
import type { Database } from "../api/messages";
import { Card, Loading, Notice } from "../ui/basics";
import { Checkbox } from "../ui/forms";

const INTERVAL_MS = 2000;
const LINES = 1000;
/** Scrolling further than this from the end pauses the log. */
const END_MARGIN_PX = 24;

function tone(line: string) {
  if (/\b(ERROR|FATAL|PANIC):/.test(line)) return "bad";
  return line.includes("WARNING:") ? "warn" : undefined;
}

export function Logs({ database }: { database: Database }) {
  const { data, error } = usePoll<{ lines: string[] }>(
    `databases/${database.name}/logs?lines=${LINES}`,
    INTERVAL_MS,
  );
  const [filter, setFilter] = useState("");
  const [paused, setPaused] = useState<string[]>();
  const view = useRef<HTMLDivElement>(null);
  const all = paused ?? data?.lines;
  const lines = all?.filter((line) => line.toLowerCase().includes(filter.toLowerCase()));
  useLayoutEffect(() => {
    if (!paused) view.current?.scrollTo(0, view.current.scrollHeight);
  }, [data, filter, paused]);
  const pauseIfScrolled = ({ scrollHeight, scrollTop, clientHeight }: HTMLElement) => {
    if (scrollHeight - scrollTop - clientHeight > END_MARGIN_PX) setPaused(all);
  };
  const controls = (
    <>
      <Checkbox label="Follow" checked={!paused} onChange={() => setPaused(paused ? undefined : all)} />
      <input
        type="search"
        placeholder="Filter lines"
        aria-label="Filter lines"
        onInput={(event) => setFilter(event.currentTarget.value)}
      />
    </>
  );
  return (
    <Card title="Logs" aside={controls}>
      <Notice>{error}</Notice>
      <div
        ref={view}
        class="log"
        role="log"
        aria-label="Lines"
        aria-live="off"
        tabIndex={0}
        onScroll={(event) => pauseIfScrolled(event.currentTarget)}
      >
        {!lines && !error && <Loading />}
        {lines?.length === 0 && <p class="muted">{filter ? "No line matches." : "The logs are empty."}</p>}
        {lines?.map((line, index) => (
          <p key={index} class={tone(line)}>
            {line}
          </p>
        ))}
      </div>
    </Card>
  );
}
