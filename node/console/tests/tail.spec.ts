// The live tail.
import type { Page } from "@playwright/test";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, heading, messages } from "./harness/page";
import { Sender } from "./harness/telemetry";

const numbered = (count: number) => Array.from({ length: count }, (_, index) => `line ${index}`);

const WAYS_TO_READ: Record<string, (page: Page) => Promise<unknown>> = {
  pointing: (page) => messages(page).nth(3).hover(),
  scrolling: (page) => messages(page).last().scrollIntoViewIfNeeded(),
  selecting: (page) => messages(page).nth(3).selectText(),
  pausing: (page) => button(page, "Pause").click(),
  expanding: async (page) => {
    await messages(page).nth(3).click();
    await heading(page).hover();
  },
};

test("the tail holds still while the user reads, and then catches up", async ({ page, open, send }) => {
  await send.liveLogs(...numbered(50));
  await open("logs", { tab: "live" });
  await expect(messages(page)).toHaveCount(50);
  const landmark = page.getByText("line 20", { exact: true });

  for (const [way, read] of Object.entries(WAYS_TO_READ)) {
    await test.step(way, async () => {
      await read(page);
      await expect(page.getByText("Holding")).toBeVisible();
      const position = await landmark.boundingBox();
      await send.liveLogs(way);
      await expect(page.getByText("1 new line")).toBeVisible();
      expect(await landmark.boundingBox()).toEqual(position);
      await (way === "pointing" ? heading(page).hover() : button(page, "Resume").click());
      await expect(messages(page).first()).toHaveText(way);
    });
  }

  await send.liveLogs(...numbered(600));
  await expect(messages(page)).toHaveCount(500);
  await expect(page.getByText("The tail skipped 100 lines.")).toBeVisible();
});

test("a late line appears on top, or is counted if the tail cannot tell it from others", async ({
  page,
  open,
  send,
}) => {
  await send.logs(numbered(5100).map((text) => ({ text })));
  await open("logs", { tab: "live" });
  await expect(messages(page)).toHaveCount(500);
  // The first is dated before all lines that the tail shows, and the second before all that it has read.
  await send.logs([
    { text: "late", at: 2000 },
    { text: "very late", at: -60_000 },
  ]);
  await expect(messages(page).first()).toHaveText("late");
  await expect(page.getByText("The tail skipped 1 line.")).toBeVisible();
});

test("the tail continues after a restart without repeating or omitting lines", async ({ page, createNode }) => {
  const node = await createNode("node-1");
  await node.run();
  const send = new Sender(node);
  let isReachable = true;
  await page.routeWebSocket(/tail/, (socket) => void (isReachable ? socket.connectToServer() : socket.close()));
  await page.goto(node.ui("logs?tab=live"));
  await expect(page.getByText("Waiting for lines")).toBeVisible();
  await send.logs([{ text: "before", service: "pod-1" }]);
  await expect(messages(page)).toHaveText(["before"]);
  await expectAccessible(page);

  isReachable = false;
  await node.kill();
  await expect(page.getByText("the connection failed")).toBeVisible();
  await node.start();
  await send.logs([
    { text: "backlog", at: -600_000 },
    { text: "before", service: "pod-2", at: 0 },
  ]);
  isReachable = true;
  await expect(messages(page)).toHaveText(["before", "backlog", "before"]);
  await expect(page.getByText("Live", { exact: true })).toBeVisible();
  await expect(page.getByText("Search the stored lines")).toHaveCount(0);
});
