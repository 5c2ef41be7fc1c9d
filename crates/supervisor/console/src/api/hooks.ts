// Keeps components up to date with requests and events.

import { useEffect, useState } from "preact/hooks";
import { events, messageOf, read } from "./client";

/** The last answer stays while requests fail. */
export interface Polled<T> {
  data?: T;
  error?: string;
}

/** Repeats a request while the tab is visible, and immediately after each change. */
export function usePoll<T>(path: string, intervalMs: number): Polled<T> {
  const [polled, setPolled] = useState<Polled<T>>({});
  useEffect(() => {
    let timer: number | undefined;
    let current: AbortController | undefined;
    const stop = () => {
      clearTimeout(timer);
      current?.abort();
      current = undefined;
    };
    const poll = () => {
      stop();
      if (document.hidden) return;
      const own = new AbortController();
      const finish = (outcome: Polled<T>) => {
        if (current !== own) return;
        setPolled(({ data }) => ({ data, ...outcome }));
        timer = setTimeout(poll, intervalMs);
      };
      current = own;
      read<T>(path, own).then(
        (data) => finish({ data }),
        (error) => finish({ error: messageOf(error) }),
      );
    };
    poll();
    events.addEventListener("change", poll);
    document.addEventListener("visibilitychange", poll);
    return () => {
      stop();
      events.removeEventListener("change", poll);
      document.removeEventListener("visibilitychange", poll);
    };
  }, [path, intervalMs]);
  return polled;
}

/** Tracks a task that the user starts. */
export function useTask() {
  const [state, setState] = useState<{ isBusy?: boolean; isDone?: boolean; error?: string }>({});
  const run = (task: () => Promise<void>) => {
    if (state.isBusy) return;
    setState({ isBusy: true });
    task().then(
      () => setState({ isDone: true }),
      (error) => setState({ error: messageOf(error) }),
    );
  };
  return { ...state, run, reset: () => setState(({ isBusy }) => ({ isBusy })) };
}

/** Returns a value that changes with an event. `get` must always be the same function. */
export function useEventValue<T>(target: EventTarget, event: string, get: () => T): T {
  const [value, setValue] = useState(get);
  useEffect(() => {
    const update = () => setValue(get());
    update();
    target.addEventListener(event, update);
    return () => target.removeEventListener(event, update);
  }, [target, event, get]);
  return value;
}
