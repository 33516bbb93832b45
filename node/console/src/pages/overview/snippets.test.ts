// Tests the snippets for senders.
import { expect, test } from "@playwright/test";
import { snippets } from "./snippets";

test("every snippet has the endpoint, the tenant and a place for the token", () => {
  for (const text of Object.values(snippets("https://example.com:8081", "shop", true))) {
    expect(text).toMatch(/https:\/\/example.com:4318.*WRITE_TOKEN.*shop/s);
  }
});

test("a link cannot put shell syntax into a snippet", () => {
  expect(Object.values(snippets("http://localhost", "it's", false)).join()).not.toContain("it's");
});
