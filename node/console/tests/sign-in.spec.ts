// Sign-in with OpenID Connect, against a real provider.
import { writeFileSync } from "node:fs";
import type { Page } from "@playwright/test";
import type Provider from "oidc-provider";
import { MINUTE } from "../src/model/time";
import { expect, test as base } from "./harness/fixtures";
import type { Oteld } from "./harness/oteld";
import { button, expectAccessible, heading, link, loaded, messages } from "./harness/page";
import { CLIENT_SECRET, startProvider } from "./harness/provider";
import { Sender } from "./harness/telemetry";

const SINGLE_SIGN_ON = "Continue with single sign-on";
const ADMIN_TOKEN = crypto.randomUUID();

type Start = (client: "public" | "confidential", scopes: string) => Promise<{ node: Oteld; provider: Provider }>;

const test = base.extend<{ start: Start }>({
  start: async ({ createNode }, use) => {
    const node = await createNode("oidc");
    const { issuer, provider, stop } = await startProvider(node.ui());
    writeFileSync(`${node.directory}/admin.token`, ADMIN_TOKEN);
    writeFileSync(`${node.directory}/client.secret`, `${CLIENT_SECRET}\n`);
    await use(async (client, scopes) => {
      await node.run({
        "auth.admin_token_file": `${node.directory}/admin.token`,
        "oidc.issuer": issuer,
        "oidc.audience": client,
        "oidc.client_id": client,
        "oidc.scopes": scopes,
        "oidc.scope_claim": "roles",
        ...(client === "confidential" && { "oidc.client_secret_file": `${node.directory}/client.secret` }),
      });
      for (const tenant of ["shop", "ads"]) {
        const headers = { Authorization: `Bearer ${ADMIN_TOKEN}`, "X-Scope-OrgID": tenant };
        await new Sender(node, headers).logs([{ text: `line of ${tenant}` }]);
      }
      return { node, provider };
    });
    stop();
  },
});

async function signIn(page: Page, choice: string) {
  await button(page, SINGLE_SIGN_ON).click();
  await link(page, choice).click();
}

async function saveView(page: Page) {
  await button(page, "Save this view").click();
  await button(page.getByRole("dialog"), "Save").click();
}

/** Advances only the browser's clock, as if the computer had slept. */
async function sleep(page: Page, millis: number) {
  await page.clock.setSystemTime((await page.evaluate(() => Date.now())) + millis);
}

test("a public client returns to the view, may edit, and renews its token", async ({ page, start }) => {
  const { node, provider } = await start("public", "openid,profile,offline_access");
  const grants: unknown[] = [];
  provider.on("grant.success", (context) => grants.push(context.oidc.params?.grant_type));
  const view = node.ui("logs?text=line&range=6h");
  await page.goto(view);
  await expect(button(page, SINGLE_SIGN_ON)).toBeVisible();
  await expectAccessible(page);
  await signIn(page, "ada");
  await expect(messages(page)).toHaveText(["line of shop"]);
  await expect(page.getByText("Ada Løvlace")).toBeVisible();
  await expect(page).toHaveURL(view);
  const { entries } = await (await page.context().newCDPSession(page)).send("Page.getNavigationHistory");
  expect(entries.map(({ url }) => url).join()).not.toContain("code=");

  // The provider rotates refresh tokens, and ends the session if concurrent requests use one twice.
  for (const [index, minutes] of [50, 120].entries()) {
    await loaded(page);
    const renewed = page.waitForResponse("**/api/v1/sign-in");
    await sleep(page, minutes * MINUTE);
    await button(page, "Refresh").click();
    expect((await renewed).status()).toBe(200);
    await loaded(page);
    expect(grants).toEqual(["authorization_code", ...Array(index + 1).fill("refresh_token")]);
  }
  await saveView(page);
  await expect(page.getByRole("dialog")).toContainText("Saved");
  await page.reload();
  await expect(messages(page)).toHaveText(["line of shop"]);
  await button(page, "Sign out").click();
  await expect(heading(page)).toHaveText("Sign in to oteld");
  expect(await page.evaluate(() => localStorage.length + sessionStorage.length)).toBe(0);
});

test("a confidential client reports refusals, rejects forgeries, and prompts at expiry", async ({ page, start }) => {
  const { node } = await start("confidential", "openid,profile");
  // Serves the console from an origin that is not a secure context.
  await page.route("http://oteld.test/**", async (route) => {
    const url = route.request().url().replace("http://oteld.test", new URL(node.ui()).origin);
    await route.fulfill({ response: await route.fetch({ url }) });
  });
  await page.goto("http://oteld.test/ui/logs");
  await expect(page.getByText("Single sign-on needs HTTPS or localhost")).toBeVisible();
  await expect(button(page, SINGLE_SIGN_ON)).toBeDisabled();
  await page.unrouteAll({ behavior: "ignoreErrors" });

  await page.goto(node.ui("logs?range=6h"));
  await signIn(page, "cancel");
  await expect(page.getByText("access_denied: the user cancelled")).toBeVisible();

  await button(page, SINGLE_SIGN_ON).click();
  await expect(link(page, "bob")).toBeVisible();
  await page.goto(node.ui("?code=stolen&state=guessed"));
  await expect(page.getByText("no sign-in that this tab started")).toBeVisible();
  await expect(page).toHaveURL(node.ui());

  // The provider issues a valid token, but for another nonce.
  const changeNonce = (url: string) => url.replace("nonce=", "nonce=other");
  await page.route(/\/auth\?/, (route) => route.continue({ url: changeNonce(route.request().url()) }), { times: 1 });
  await page.goto(node.ui("logs?range=6h"));
  await signIn(page, "bob");
  await expect(page.getByText("its nonce differs")).toBeVisible();

  // By now the provider remembers the user.
  await button(page, SINGLE_SIGN_ON).click();
  await expect(messages(page)).toHaveText(["line of ads"]);
  await saveView(page);
  await expect(page.getByRole("dialog")).toContainText("needs the edit scope");
  await page.goto(node.ui("logs?tenant=shop"));
  await expect(page.getByRole("alert")).toContainText("tenant");

  await page.goto(node.ui("logs?range=6h"));
  await loaded(page);
  await sleep(page, 61 * MINUTE);
  await page.keyboard.press("r");
  await expect(page.getByText("Your session has expired")).toBeVisible();
  await expect(page).toHaveURL(node.ui("logs?range=6h"));
});
