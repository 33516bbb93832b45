// Updates dist/, or with --check verifies that it matches the sources, and enforces the size budget.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { bundle, DIST } from "./bundle.ts";

const COMPRESSED_BYTES_MAX = 300_000;

function fail(message: string): never {
  console.error(message);
  process.exit(1);
}

const files = await bundle();
const compressedBytes = [...files.values()].reduce((sum, contents) => sum + gzipSync(contents).length, 0);
console.log(`${files.size} files, ${compressedBytes} bytes compressed`);
if (compressedBytes >= COMPRESSED_BYTES_MAX) fail(`the bundle must stay under ${COMPRESSED_BYTES_MAX} bytes`);

mkdirSync(join(DIST, "assets"), { recursive: true });
const path = (name: string) => join(DIST, name);
const changed = [...files].filter(
  ([name, bytes]) => !existsSync(path(name)) || !bytes.equals(readFileSync(path(name))),
);
const existing = readdirSync(DIST, { recursive: true, encoding: "utf8" });
const obsolete = existing.filter((name) => !files.has(name) && statSync(path(name)).isFile());

if (process.argv.includes("--check")) {
  const names = [...changed.map(([name]) => name), ...obsolete];
  if (names.length > 0) fail(`dist/ does not match the sources (${names.join(", ")}): run \`npm run build\``);
} else {
  // Unchanged files keep their modification times, so that cargo does not rebuild oteld.
  for (const [name, bytes] of changed) writeFileSync(path(name), bytes);
  for (const name of obsolete) rmSync(path(name));
}
