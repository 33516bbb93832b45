// The Cluster page, and the console while nodes fail.
import { mkdirSync } from "node:fs";
import { DAY } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, link, messages, panel, rows } from "./harness/page";
import { CHECKOUT, Sender, traceId } from "./harness/telemetry";

test("the console follows the failure and recovery of nodes", async ({ page, createNode }) => {
  const nodes = [await createNode("node-1"), await createNode("node-2"), await createNode("node-3")] as const;
  const [first, second, third] = nodes;
  const members = nodes.map((node) => `${node.name}=${node.address("node")}`).join();
  await Promise.all(nodes.map((node) => node.run({ "meta.members": members, "meta.replication_factor": 3 })));
  const partial = (name: string) => panel(page, name).getByText("This result may be incomplete");

  await test.step("healthy", async () => {
    await page.goto(first.ui("cluster"));
    await expect(page.getByText("The cluster is healthy")).toBeVisible();
    await expect(page.getByTitle(/Shard \d on node-\d: active/)).toHaveCount(12);
    await expect(page.getByText("meta leader", { exact: true })).toHaveCount(1);
    await expect(rows(page, "Nodes").first().getByRole("cell").last()).toHaveText("over a year");
    await expect(
      rows(page, "Nodes")
        .first()
        .getByRole("cell", { name: /^\d+\.\d+\.\d+$/ }),
    ).toBeVisible();
  });

  await test.step("without one node, results are complete", async () => {
    await third.kill();
    await expect(page.getByText("The cluster is degraded")).toBeVisible();
    await expect(rows(page, "Nodes").last()).toContainText("unreachable");
    await expect(rows(page, "Nodes").last().getByRole("cell").last()).toHaveText("–");
    await expect(page.getByTitle(/on node-3: unreachable/)).toHaveCount(4);
    await expect(page.getByText("omit the nodes that do not respond")).toBeVisible();
    await expectAccessible(page);
    // Both remaining nodes must store these writes, so the last survivor will have them.
    await new Sender(first).logs([{ text: "survivor" }]);
    await new Sender(first).trace(1, CHECKOUT);
    await link(page, "Logs").click();
    await expect(messages(page)).toHaveText(["survivor"]);
    await expect(partial("Lines")).toBeHidden();
  });

  await test.step("without two nodes, results are partial or unavailable", async () => {
    await second.kill();
    await page.goto(first.ui("cluster"));
    await expect(page.getByText("The cluster is unavailable")).toBeVisible();
    await link(page, "Logs").click();
    await partial("Lines").click();
    await expect(panel(page, "Lines").getByText("of 4 shards").first()).toBeVisible();
    await expect(messages(page)).toHaveText(["survivor"]);
    await link(page, "Traces").click();
    await expect(partial("Results")).toBeVisible();
    await page.goto(first.ui(`traces/${traceId(2)}`));
    await expect(page.getByRole("alert")).toContainText("The data is unavailable");
  });

  await test.step("without any node, the page waits for their return", async () => {
    await first.kill();
    await button(page, "Retry").click();
    await expect(page.getByRole("alert")).toContainText("Cannot reach oteld");
    await page.getByRole("link", { name: "Cluster" }).click();
    await Promise.all(nodes.map((node) => node.start()));
    await expect(page.getByText("The cluster is healthy")).toBeVisible();
  });
});

test("moves go from queued through copying to done", async ({ page, createNode }) => {
  const [first, second] = [await createNode("node-1"), await createNode("node-2")];
  const settings = { "meta.members": `node-1=${first.address("node")}` };
  const admin = (path: string, body: object) => first.post("query", `/api/v1/admin/${path}`, body);
  await first.run(settings);
  await admin("rebalance", { change: "pause" });
  await second.run(settings);
  await page.goto(first.ui("cluster"));
  const moves = rows(page, "Moves");
  await expect(moves).toHaveText([/node-1\s*node-2\s*queued/, /queued/]);

  // A move to a stopped node stays in progress.
  await second.kill();
  await admin("shards/0/move", { from: "node-1", to: "node-2" });
  await expect(moves.first()).toContainText("copying");
  await expect(page.getByTitle("Shard 0 on node-1: leaving")).toBeVisible();
  await second.start();
  await expect(page.getByTitle("Shard 0 on node-2: active")).toBeVisible();
  await expect(page.getByText("1 move left")).toBeVisible();
  await expect(page.getByRole("progressbar", { name: "Finished moves" })).not.toHaveJSProperty("value", 0);
  await expectAccessible(page);

  await admin("rebalance", { change: "start" });
  await expect(page.getByTitle(/on node-2: active/)).toHaveCount(2);
  await expect(page.getByText("No shards are moving")).toBeVisible();
});

test("storage is split by tenant and tier", async ({ page, createNode }) => {
  const node = await createNode("node-1");
  mkdirSync(`${node.directory}/bucket`);
  await node.run({
    "object_store.url": `file://${node.directory}/bucket`,
    "object_store.cache_bytes_max": 0,
    "storage.memtable_parts_max": 1,
    "storage.full_compaction_after": "1s",
  });
  for (const text of ["one", "two", "three"]) {
    await new Sender(node, { "X-Scope-OrgID": "cold" }).logs([{ text, at: -3 * DAY }]);
    await new Sender(node, { "X-Scope-OrgID": "hot" }).logs([{ text }]);
  }
  await page.goto(node.ui("cluster"));
  const cell = (tenant: string, index: number) =>
    rows(page, "Storage")
      .filter({ hasText: `${tenant}logs` })
      .getByRole("cell")
      .nth(index);
  const [disk, objectStore] = [4, 5];
  await expect(cell("cold", objectStore)).toHaveText(/^[1-9]/);
  await expect(cell("hot", disk)).toHaveText(/^[1-9]/);
  await expect(cell("hot", objectStore)).toHaveText("0 B");
});

test("a separate admin port is explained", async ({ page, createNode }) => {
  const node = await createNode("node-1");
  await node.run({ "listen.admin": node.address("admin") });
  await page.goto(node.ui("cluster"));
  await expect(page.getByText("The admin API is on another port")).toBeVisible();
  await page.goto(`${node.url("admin")}/ui/cluster`);
  await expect(rows(page, "Nodes")).toHaveCount(1);
});
