// Runs the unit tests, which are next to the sources, and the browser tests in tests/.
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { defineConfig } from "@playwright/test";

const systemChromium = (process.env.PATH ?? "")
  .split(delimiter)
  .flatMap((directory) => ["chromium", "chromium-browser", "google-chrome"].map((name) => join(directory, name)))
  .find(existsSync);

export default defineConfig({
  workers: 1,
  reporter: "list",
  forbidOnly: Boolean(process.env.CI),
  // Generous, because CI runs an unoptimized oteld on a small machine.
  timeout: 300_000,
  expect: { timeout: 90_000 },
  projects: [
    { name: "unit", testDir: "src" },
    {
      name: "browser",
      testDir: "tests",
      use: {
        launchOptions: { executablePath: process.env.CHROMIUM ?? systemChromium, args: ["--disable-gpu"] },
        viewport: { width: 1400, height: 900 },
        // An offset that is not a whole hour exposes any confusion of local time and UTC.
        timezoneId: "Asia/Kolkata",
        reducedMotion: "reduce",
        screenshot: "only-on-failure",
      },
    },
  ],
});
