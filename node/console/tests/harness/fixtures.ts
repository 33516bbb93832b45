// Gives each test its own tenant on a shared node, and fails it on any script error or policy violation.
import { test as base, expect } from "@playwright/test";
import { Oteld } from "./oteld";
import { Receiver } from "./receiver";
import { Sender } from "./telemetry";

interface Fixtures {
  tenant: string;
  send: Sender;
  receiver: Receiver;
  /** Opens a view of the test's tenant. */
  open(view: string, params?: Record<string, string>): Promise<void>;
  /** Prepares a node that only this test uses. */
  createNode(name: string): Promise<Oteld>;
}

export const test = base.extend<Fixtures, { sharedNode: Oteld }>({
  sharedNode: [
    async ({}, use) => {
      const node = await Oteld.create("shared");
      // A failing rule would otherwise add an alert to the lists after a minute.
      await node.run({ "statistics.interval": "0s", "rules.interval": "1h" });
      await use(node);
      await node.dispose();
    },
    { scope: "worker" },
  ],

  tenant: ({}, use) => use(crypto.randomUUID()),

  send: ({ sharedNode, tenant }, use) => use(new Sender(sharedNode, { "X-Scope-OrgID": tenant })),

  receiver: async ({}, use) => {
    const receiver = await Receiver.start();
    await use(receiver);
    receiver.stop();
  },

  open: ({ page, sharedNode, tenant }, use) =>
    use(async (view, params) => {
      await page.goto(sharedNode.ui(`${view}?${new URLSearchParams({ tenant, ...params })}`));
    }),

  createNode: async ({}, use, info) => {
    const nodes: Oteld[] = [];
    await use(async (name) => {
      const node = await Oteld.create(name);
      nodes.push(node);
      return node;
    });
    for (const node of nodes) {
      if (info.status !== "passed") console.log(`Output of ${node.name}:\n${node.output.slice(-3000)}`);
      await node.dispose();
    }
  },

  page: async ({ page }, use) => {
    const problems: string[] = [];
    page.on("pageerror", (error) => problems.push(`${error.stack}`));
    page.on("console", (message) => /Content.Security.Policy/.test(message.text()) && problems.push(message.text()));
    await use(page);
    expect(problems).toEqual([]);
  },
});

export { expect };
