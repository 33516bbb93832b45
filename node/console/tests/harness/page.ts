// Finds and checks the parts of a console page by their accessible names.
import { readFileSync } from "node:fs";
import { AxeBuilder } from "@axe-core/playwright";
import { expect, type Locator, type Page } from "@playwright/test";

type Scope = Page | Locator;

export const button = (scope: Scope, name: string) => scope.getByRole("button", { name, exact: true });
export const link = (scope: Scope, name: string) => scope.getByRole("link", { name, exact: true });
export const panel = (scope: Scope, name: string) => scope.getByRole("region", { name, exact: true });
export const select = (scope: Scope, name: string) => scope.getByRole("combobox", { name });
export const rows = (scope: Scope, name: string) => scope.getByRole("table", { name, exact: true }).locator("tbody tr");
export const heading = (page: Page) => page.getByRole("heading", { level: 1 });
export const editor = (page: Page) => page.getByRole("textbox", { name: "query" });
export const searchBox = (page: Page) => page.getByRole("combobox", { name: /^Search the/ });
export const messages = (page: Page) => page.locator(".log-message");

export async function submit(input: Locator, text: string) {
  await input.fill(text);
  await input.press("Enter");
}

/** Selects with the keyboard, because the editor notices the DOM selection that `fill` makes only after a delay. */
export async function runQuery(page: Page, query: string) {
  await editor(page).press("ControlOrMeta+a");
  await page.keyboard.insertText(query);
  await expect(editor(page)).toHaveText(query);
  await page.keyboard.press("Enter");
}

export async function loaded(page: Page) {
  await expect(heading(page)).toBeVisible();
  await expect(page.locator("[aria-busy=true], [data-refining=true]")).toHaveCount(0);
}

/** Clicks a button, and returns the text of the file that it downloads. */
export async function downloaded(trigger: Locator): Promise<string> {
  const [download] = await Promise.all([trigger.page().waitForEvent("download"), trigger.click()]);
  return readFileSync(await download.path(), "utf8");
}

/** Returns the colour of a series in a chart's legend. */
export function legendColor(scope: Scope, name: string): Promise<string> {
  return button(scope.locator(".legend"), name)
    .locator(".swatch")
    .evaluate((swatch) => swatch.style.background);
}

/** Points at a chart, at a share of its time axis, and returns the tooltip. */
export async function hoverChart(scope: Scope, share: number): Promise<Locator> {
  const plot = scope.locator(".u-over");
  const width = await plot.evaluate((element) => element.clientWidth);
  await plot.hover({ position: { x: share * width, y: 20 } });
  return scope.locator(".chart-tooltip");
}

/** Requires that axe finds no serious violation in either theme. */
export async function expectAccessible(page: Page) {
  await loaded(page);
  for (const colorScheme of ["dark", "light"] as const) {
    await page.emulateMedia({ colorScheme });
    await expect(page.locator("html")).toHaveCSS("color-scheme", colorScheme);
    // The default mode opens a second page for every run, which is slow and needed only for frames.
    const axe = new AxeBuilder({ page }).setLegacyMode().options({ resultTypes: ["violations"] });
    const { violations } = await axe.analyze();
    const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
    expect(
      serious.map(({ id, nodes }) => `${colorScheme} ${id}: ${nodes[0]?.html} ${nodes[0]?.failureSummary}`),
    ).toEqual([]);
  }
}
