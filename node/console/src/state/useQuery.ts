// Runs an API query for as long as a component needs it.
import { useEffect, useState } from "preact/hooks";
import { isDenial, type Query } from "../api/http";
import { now } from "./router";

export interface QueryState<T> {
  /** The previous result remains while the next one loads. */
  data?: T;
  error?: Error;
  warnings: string[];
  isLoading: boolean;
}

type Outcome<T> = Omit<QueryState<T>, "isLoading">;

let runningCount = 0;

export function isAnyQueryRunning(): boolean {
  return runningCount > 0;
}

/** Runs the query when it changes, on refresh, and optionally `pollMs` after each response while the tab is visible. */
export function useQuery<T>(query: Query<T> | undefined, pollMs?: number): QueryState<T> {
  const key = query && `${now.value} ${query.key}`;
  const [latest, setLatest] = useState<{ key?: string; outcome: Outcome<T> }>({ outcome: { warnings: [] } });

  useEffect(() => {
    if (!query) return;
    const controller = new AbortController();
    let timer: number | undefined;
    const schedule = () => {
      timer = window.setTimeout(() => (document.hidden ? schedule() : run()), pollMs);
    };
    const run = async () => {
      runningCount++;
      const outcome: Outcome<T> = await query.run(controller.signal).catch((error: Error) => ({ error, warnings: [] }));
      runningCount--;
      if (controller.signal.aborted) return;
      setLatest({ key, outcome });
      // Repeating a denied request would only fill the audit log.
      if (pollMs && !isDenial(outcome.error)) schedule();
    };
    void run();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [key, pollMs]);

  return query ? { ...latest.outcome, isLoading: latest.key !== key } : { warnings: [], isLoading: false };
}
