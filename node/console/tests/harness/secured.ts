// Gives a test its own node that requires tokens, with a log line in each of the tenants `shop` and `ads`.
import { writeFileSync } from "node:fs";
import { test as base } from "./fixtures";
import type { Oteld } from "./oteld";
import { Sender } from "./telemetry";

export const ADMIN_TOKEN = crypto.randomUUID();
export const AS_ADMIN = { Authorization: `Bearer ${ADMIN_TOKEN}` };

export const test = base.extend<{ secured: Oteld }>({
  secured: async ({ createNode }, use) => {
    const node = await createNode("secured");
    writeFileSync(`${node.directory}/admin.token`, ADMIN_TOKEN);
    await node.run({ "auth.admin_token_file": `${node.directory}/admin.token` });
    for (const tenant of ["shop", "ads"]) {
      await new Sender(node, { ...AS_ADMIN, "X-Scope-OrgID": tenant }).logs([{ text: `line of ${tenant}` }]);
    }
    await use(node);
  },
});

export function createToken(node: Oteld, grant: object): Promise<{ id: number; token: string }> {
  return node.post("query", "/api/v1/admin/tokens", { name: "test", all_tenants: false, ...grant }, AS_ADMIN);
}
