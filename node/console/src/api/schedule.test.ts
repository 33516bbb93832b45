// The order in which queries start.
import { expect, test } from "@playwright/test";
import type { Query } from "./http";
import { afterPrimary, primary, shared } from "./schedule";

test("a query starts after the primary one has ended, even by an error, unless it was cancelled", async () => {
  const events: string[] = [];
  const query = (key: string, outcome: () => Promise<void>): Query<void> => ({
    key,
    async run() {
      events.push(`${key} starts`);
      return { data: await outcome().finally(() => events.push(`${key} ends`)), warnings: [] };
    },
  });
  const { signal } = new AbortController();
  const failLater = () => new Promise<void>((_, reject) => setTimeout(reject, 20));
  await Promise.allSettled([
    afterPrimary(query("volume", async () => {})).run(signal),
    afterPrimary(query("cancelled", async () => {})).run(AbortSignal.abort()),
    primary(query("lines", failLater)).run(signal),
  ]);
  expect(events).toEqual(["lines starts", "lines ends", "volume starts", "volume ends"]);
});

test("equal queries share a request until the last one is cancelled", async () => {
  const requests: AbortSignal[] = [];
  const query: Query<number> = { key: "a", run: async (signal) => ({ data: requests.push(signal), warnings: [] }) };
  const first = new AbortController();
  const second = new AbortController();
  const answer = async (scope: string, { signal } = new AbortController()) =>
    (await shared(query, scope).run(signal)).data;
  expect([await answer("shop", first), await answer("shop", second), await answer("ads")]).toEqual([1, 1, 2]);
  first.abort();
  expect(requests[0]?.aborted).toBe(false);
  second.abort();
  expect(requests[0]?.aborted).toBe(true);
  expect(await answer("shop")).toBe(3);
});
