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
});

test("the tail reconnects after a restart without repeating lines", async ({ page, createNode }) => {
  const node = await createNode("node-1");
  await node.run();
  await page.goto(node.ui("logs?tab=live"));
  await expect(page.getByText("Waiting for lines")).toBeVisible();
  await new Sender(node).liveLogs("before");
  await expect(messages(page)).toHaveText(["before"]);
  await expectAccessible(page);

  await node.kill();
  await expect(page.getByText("the connection failed")).toBeVisible();
  await node.start();
  await new Sender(node).liveLogs("after");
  await expect(messages(page)).toHaveText(["after", "before"]);
});
