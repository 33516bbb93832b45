// Runs an API query for as long as a component needs it.
import { useEffect, useRef, useState } from "preact/hooks";
import { isDenial, type Answer, type Query } from "../api/http";
import { isRefreshed, now } from "./router";

export interface QueryState<T> extends Omit<Answer<T>, "data"> {
  /** The previous result remains while the next one loads. */
  data?: T;
  error?: Error;
  /** The reason why the data remains an estimate. */
  refinementError?: Error;
  isLoading: boolean;
}

type Outcome<T> = Omit<QueryState<T>, "isLoading">;

let runningCount = 0;

export function isAnyQueryRunning(): boolean {
  return runningCount > 0;
}

/**
 * Runs the query when it changes, on refresh, and optionally `pollMs` after each response while the tab is visible.
 * It may return an estimate while the exact result loads, but a refresh or poll never replaces exact data with one.
 */
export function useQuery<T>(query: Query<T> | undefined, pollMs?: number): QueryState<T> {
  const key = query && `${now.value} ${query.key}`;
  const [latest, setLatest] = useState<{ key?: string; outcome: Outcome<T> }>({ outcome: { warnings: [] } });
  const previousNow = useRef(now.value);

  useEffect(() => {
    if (!query) return;
    const controller = new AbortController();
    let timer: number | undefined;
    const schedule = () => {
      timer = window.setTimeout(() => (document.hidden ? schedule() : run()), pollMs);
    };
    const isRepeat = previousNow.current !== now.value && isRefreshed();
    previousNow.current = now.value;
    let acceptsPreview = !(isRepeat && isExact(latest.outcome));
    const show = (outcome: Outcome<T>) => {
      if (!controller.signal.aborted) setLatest({ key, outcome });
    };
    const run = async () => {
      runningCount++;
      const outcome = await load(query, controller.signal, acceptsPreview, show);
      runningCount--;
      if (controller.signal.aborted) return;
      show(outcome);
      acceptsPreview = !isExact(outcome);
      // Repeating a denied request would only fill the audit log.
      if (pollMs && !isDenial(outcome.error ?? outcome.refinementError)) schedule();
    };
    void run();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [key, pollMs]);

  return query ? { ...latest.outcome, isLoading: latest.key !== key } : { warnings: [], isLoading: false };
}

function isExact({ data, sampledShare }: Outcome<unknown>): boolean {
  return data !== undefined && sampledShare === undefined;
}

/** Returns the final outcome of a query, and passes any estimate that precedes it to `onPreview`. */
async function load<T>(
  query: Query<T>,
  signal: AbortSignal,
  acceptsPreview: boolean,
  onPreview: (preview: Outcome<T>) => void,
): Promise<Outcome<T>> {
  const first: Outcome<T> = await query.run(signal, acceptsPreview).catch((error: Error) => ({ error, warnings: [] }));
  const { refinement, ...estimate } = first;
  if (!refinement) return first;
  onPreview(first);
  return refinement.run(signal).catch((refinementError: Error) => ({ ...estimate, refinementError }));
}
