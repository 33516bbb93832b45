// Compares the console's copy of the conventions with the server's table.
import { readFileSync } from "node:fs";
import { expect, test } from "@playwright/test";
import * as conventions from "./conventions";

test("the conventions equal those of the server", () => {
  const source = readFileSync(new URL("../../../../proto/types/src/conventions.rs", import.meta.url), "utf8");
  for (const [name, value] of Object.entries(conventions)) {
    const literal = new RegExp(`pub const ${name}: [^=]*=([^;]*);`).exec(source)?.[1] ?? "";
    expect([value].flat(), name).toEqual([...literal.matchAll(/"([^"]*)"/g)].map(([, text]) => text));
  }
});
