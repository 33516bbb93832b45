// Deploys on charts, and the comparison of a service's versions.
import type { Locator, Page } from "@playwright/test";
import { MINUTE, SECOND, toNanos } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { expectAccessible, link, loaded, panel, rows } from "./harness/page";
import type { Sender, TestSpan } from "./harness/telemetry";

const markers = (scope: Page | Locator) => scope.getByRole("img", { name: /^(Deploy|Rollback) of/ });

/** Sends 30 requests, one per second. */
function requests(send: Sender, minute: number, fields: Partial<TestSpan>) {
  const request = (_: unknown, index: number) => ({
    id: index + 1,
    name: "get",
    at: minute * MINUTE + index * SECOND,
    duration: 10,
    ...fields,
  });
  return send.trace(100 + minute, Array.from({ length: 30 }, request));
}

test("a deploy and its rollback appear on all charts of their service", async ({ page, open, send }) => {
  await requests(send, -40, { version: "1.0" });
  await requests(send, -25, { version: "2.0", duration: 900, error: "failed" });
  await requests(send, -10, { version: "1.0" });
  await requests(send, -5, { service: "cart", version: "7" });
  await send.logs([{ text: "started" }]);
  const scans: string[] = [];
  page.on("request", (request) => /query_range.*service\.version/.test(request.url()) && scans.push(request.url()));

  await open("services", { service: "web" });
  for (const name of ["Rate", "Errors", "Duration"])
    await expect(markers(panel(page, name))).toHaveText(["2.0", "1.0"]);
  await expect(markers(page).last()).toHaveAccessibleName(/^Rollback of web to 1\.0, at about/);
  await expect(rows(page, "Versions")).toHaveText([/^2\.0.*30100%[89]\d\d ms/, /^1\.0.*600%[\d.]+ ms/]);
  expect(scans).toHaveLength(1);
  await expectAccessible(page);
  await link(rows(page, "Versions"), "2.0").click();
  await expect(rows(page, "Traces")).toHaveCount(1);
  await expect(markers(panel(page, "Volume"))).toHaveCount(2);

  await open("logs", { text: "service:web" });
  await expect(markers(page)).toHaveCount(2);
  await open("traces");
  await loaded(page);
  await expect(panel(page, "Volume").locator(".u-over")).toBeVisible();
  await expect(markers(page)).toHaveCount(0);
});

test("a heatmap of one service marks a deploy at its first requests", async ({ page, open, send }) => {
  await requests(send, -40, { version: "1.0" });
  await requests(send, -25, { version: "2.0", duration: 900 });
  const typed = '{ resource.service.name = "web" } | histogram_over_time(duration) by (name)';
  const views = { Latency: { text: "service:web" }, '{name="get"}': { q: typed } };
  for (const [name, params] of Object.entries(views)) {
    await open("traces", params);
    const heatmap = panel(page, name);
    await expect(markers(heatmap)).toHaveText(["2.0"]);
    // The last cell is in the slowest row. Its requests span at most two columns.
    const columnsApart = async () => {
      const marker = await markers(heatmap).boundingBox();
      const cell = await heatmap.locator(".heatmap-plot rect").last().boundingBox();
      return marker && cell ? Math.abs(marker.x - cell.x) / cell.width : Infinity;
    };
    for (const width of [1400, 390]) {
      await page.setViewportSize({ width, height: 900 });
      await expect.poll(columnsApart).toBeLessThan(1.5);
    }
    await expectAccessible(page);
  }
});

test("a deploy shows in metrics, and does not double their sum", async ({ page, open, send }) => {
  const memory = (version: string, firstMinute: number, bytes: number) =>
    send.metric(
      {
        name: "process.memory.usage",
        unit: "By",
        kind: "sum",
        isMonotonic: false,
        resource: { "service.name": "web", "service.version": version, "service.instance.id": `pod-${version}` },
      },
      [
        {},
        (seconds) => {
          const start = send.origin + firstMinute * MINUTE;
          return {
            startTimeUnixNano: `${toNanos(start)}`,
            timeUnixNano: `${toNanos(start + seconds * SECOND)}`,
            asDouble: bytes,
          };
        },
      ],
    );
  // A deploy shows only if the previous version ran in an earlier step, whatever the time of day.
  await memory("1.0", -90, 48);
  await memory("1.0", -20, 48);
  await memory("2.0", -10, 57);
  // The longer range is beyond that in which the console scans spans.
  for (const range of ["1h", "25h"]) {
    await open("metrics", { service: "web", metric: "process_memory_usage_bytes", range });
    await expect(markers(page)).toHaveText(["2.0"]);
    await expect(rows(page, "Series").getByRole("cell").last()).toHaveText("57 B");
  }
});
