// Decides when queries start.
import type { Answer, Query } from "./http";

/** Browsers open six connections to a host over HTTP/1.1. The rest remain free for the user's next action. */
const QUEUED_RUNNING_MAX = 4;

const waiting: { rank: number; start(): void }[] = [];
let runningCount = 0;

/**
 * Makes a query wait until few other queued queries run. The lowest `rank` starts first.
 * A query that is cancelled while it waits is never sent.
 */
export function queued<T>(query: Query<T>, rank: number): Query<T> {
  return {
    key: query.key,
    async run(signal) {
      await new Promise<void>((start) => {
        waiting.push({ rank, start });
        // The delay lets all components that render together compete by rank.
        setTimeout(startWaiting);
      });
      try {
        signal.throwIfAborted();
        return await query.run(signal);
      } finally {
        runningCount--;
        startWaiting();
      }
    },
  };
}

function startWaiting() {
  for (const { start } of waiting.sort((a, b) => a.rank - b.rank).splice(0, QUEUED_RUNNING_MAX - runningCount)) {
    runningCount++;
    start();
  }
}

const runningPrimaries = new Set<Promise<unknown>>();

/** Marks the query for the main content of a page. */
export function primary<T>(query: Query<T>): Query<T> {
  return {
    key: query.key,
    run(signal) {
      const result = query.run(signal).finally(() => runningPrimaries.delete(result));
      runningPrimaries.add(result);
      return result;
    },
  };
}

/** Makes a query wait for the primary ones, whose cores it would otherwise take for as long as it scans. */
export function afterPrimary<T>(query: Query<T>): Query<T> {
  return {
    key: query.key,
    async run(signal) {
      // The delay lets all components that render together start their queries.
      await new Promise((resolve) => setTimeout(resolve));
      await Promise.allSettled(runningPrimaries);
      signal.throwIfAborted();
      return query.run(signal);
    },
  };
}

interface SharedRun {
  answer: Promise<Answer<unknown>>;
  controller: AbortController;
  users: number;
}

const sharedRuns = new Map<string, SharedRun>();

/**
 * Lets equal queries with the same `scope` share one request, without a preview. The request is cancelled, and its
 * answer forgotten, once all their signals are aborted. `useQuery` aborts its signal even after a query has completed.
 */
export function shared<T>(query: Query<T>, scope: string): Query<T> {
  const key = `${scope} ${query.key}`;
  return {
    key: query.key,
    async run(signal) {
      signal.throwIfAborted();
      const run = sharedRuns.get(key) ?? startRun(query);
      sharedRuns.set(key, run);
      run.users++;
      signal.addEventListener("abort", () => {
        if (--run.users > 0) return;
        sharedRuns.delete(key);
        run.controller.abort();
      });
      return run.answer as Promise<Answer<T>>;
    },
  };
}

function startRun(query: Query<unknown>): SharedRun {
  const controller = new AbortController();
  return { answer: query.run(controller.signal), controller, users: 0 };
}
