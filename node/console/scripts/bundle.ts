// Bundles the console in memory. Equal sources give equal bytes.
import { readdirSync, readFileSync } from "node:fs";
import { join, relative } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

export const ROOT = fileURLToPath(new URL("..", import.meta.url));
export const DIST = join(ROOT, "dist");

const ACCEPTED_LICENSES = ["MIT", "Apache-2.0", "ISC", "BlueOak-1.0.0"];

/** File contents by path below `dist/`. */
export type Bundle = Map<string, Buffer>;

export async function bundle(): Promise<Bundle> {
  const { outputFiles, metafile } = await build({
    absWorkingDir: ROOT,
    entryPoints: ["src/main.tsx", "src/main.css"],
    outdir: "dist/assets",
    chunkNames: "[name]",
    target: ["chrome123", "firefox126", "safari17.5"],
    format: "esm",
    bundle: true,
    splitting: true,
    minify: true,
    legalComments: "none",
    metafile: true,
    write: false,
  });
  return new Map([
    ["index.html", readFileSync(join(ROOT, "src/index.html"))],
    ["assets/icon.svg", readFileSync(join(ROOT, "src/icon.svg"))],
    ["assets/licenses.txt", Buffer.from(notices(Object.keys(metafile.inputs)))],
    ...outputFiles.map((file) => [relative(DIST, file.path), Buffer.from(file.contents)] as const),
  ]);
}

function notices(inputs: string[]): string {
  const packages = new Set(inputs.flatMap((path) => path.match(/^.*node_modules\/(?:@[^/]+\/)?[^/]+/) ?? []));
  const sections = [...packages].sort().map((directory) => notice(join(ROOT, directory)));
  return ["The oteld console includes the following packages.\n", ...sections].join(`\n${"-".repeat(80)}\n`);
}

function notice(directory: string): string {
  const read = (file: string) => readFileSync(join(directory, file), "utf8").trim();
  const { name, version, license } = JSON.parse(read("package.json"));
  const files = readdirSync(directory).filter((file) => /^(licen[cs]e|notice)/i.test(file));
  if (!ACCEPTED_LICENSES.includes(license)) throw new Error(`cannot bundle ${name}: ${license} is not accepted`);
  if (files.length === 0) throw new Error(`cannot bundle ${name}: it has no licence file`);
  return `${name} ${version} (${license})\n\n${files.sort().map(read).join("\n\n")}\n`;
}
