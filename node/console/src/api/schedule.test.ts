// The order in which queries start.
import { expect, test } from "@playwright/test";
import type { Query } from "./http";
import { afterPrimary, primary } from "./schedule";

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
