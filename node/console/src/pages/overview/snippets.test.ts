// Tests the snippets for senders.
import { readFileSync } from "node:fs";
import { expect, test } from "@playwright/test";
import { snippets } from "./snippets";

test("every snippet has the endpoint, the tenant and a place for the token", () => {
  for (const text of Object.values(snippets("https://example.com:4318", "shop", true))) {
    expect(text).toMatch(/https:\/\/example.com:4318.*WRITE_TOKEN.*shop/s);
  }
});

test("a link cannot put shell syntax into a snippet", () => {
  expect(Object.values(snippets("http://localhost", "it's", false)).join()).not.toContain("it's");
});

test("the Collector's snippet has the extensions and exporters of the tested configuration", () => {
  const variables: Record<string, string> = {
    STATE_DIR: "/var/lib/otelcol",
    EXPORT_ENDPOINT: "https://example.com:4318",
    EXPORT_CA_FILE: "ca.crt",
    EXPORT_TOKEN: "WRITE_TOKEN",
  };
  const tested = readFileSync(new URL("../../../../../docker/collector/collector.yaml", import.meta.url), "utf8")
    .replace(/\$\{env:(\w+)[^}]*\}/g, (_, name: string) => variables[name] ?? "")
    .match(/^(extensions|exporters):\n( .*\n)+/gm);
  const [, ...shown] = snippets("https://example.com:4318", "", true).collector.replaceAll('"', "").split("\n");
  expect(`${shown.join("\n")}\n`).toBe(tested?.join(""));
});
