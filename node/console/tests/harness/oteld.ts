// Runs real oteld processes on free ports, with temporary data directories.
import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import type { Server } from "node:http";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { expect } from "@playwright/test";
import { bundle, ROOT, type Bundle } from "../../scripts/bundle";
import { startProxy } from "../../scripts/proxy";

export const BINARIES = resolve(process.env.OTELD_BINARIES ?? join(ROOT, "../../target/debug"));
const BINARY = join(BINARIES, "oteld");

/** Below the ephemeral range, so that no outgoing connection takes a port before its server does. */
let nextPort = 12_000 + ((process.pid * 97) % 18_000);
let sources: Promise<Bundle> | undefined;

/** Returns the first of `count` consecutive free ports. */
async function freePorts(count: number): Promise<number> {
  let found = 0;
  while (found < count) {
    const server = createServer().listen(nextPort++, "127.0.0.1");
    found = await once(server, "listening").then(
      () => found + 1,
      () => 0,
    );
    await new Promise((closed) => server.close(closed));
  }
  return nextPort - count;
}

/** `oteld dev` also uses the port after `node`. */
const PORTS = ["query", "otlp", "grpc", "admin", "proxy", "node", "devFront"] as const;
type PortName = (typeof PORTS)[number];

export class Oteld {
  readonly directory = mkdtempSync(join(tmpdir(), "oteld-console-"));
  output = "";
  private arguments: string[] = [];
  private process?: ChildProcess;
  private proxy?: Server;

  private constructor(
    readonly name: string,
    private readonly firstPort: number,
  ) {}

  static async create(name: string): Promise<Oteld> {
    if (!existsSync(BINARY)) throw new Error(`${BINARY} is missing: run \`cargo build\`, or set OTELD_BINARIES`);
    const node = new Oteld(name, await freePorts(PORTS.length));
    if (process.env.CONSOLE_FROM_SOURCES) {
      node.proxy = await startProxy(new URL(node.url("query")), node.port("proxy"), () => (sources ??= bundle()));
    }
    return node;
  }

  private port(name: PortName): number {
    return this.firstPort + PORTS.indexOf(name);
  }

  address(name: PortName): string {
    return `127.0.0.1:${this.port(name)}`;
  }

  url(name: PortName): string {
    return `http://${this.address(name)}`;
  }

  /** Returns the URL of a console view. */
  ui(view = ""): string {
    return `${this.url(this.proxy ? "proxy" : "query")}/ui/${view}`;
  }

  /** Runs a node, which forms a cluster alone unless the settings say otherwise. */
  async run(settings: Record<string, string | number> = {}) {
    const all = {
      "node.name": this.name,
      "node.data_dir": join(this.directory, "data"),
      "listen.query": this.address("query"),
      "listen.otlp_http": this.address("otlp"),
      "listen.otlp_grpc": this.address("grpc"),
      "listen.node": this.address("node"),
      "meta.replication_factor": 1,
      "meta.shards": 4,
      ...settings,
    };
    this.arguments = ["run", ...Object.entries(all).map(([key, value]) => `--set=${key}=${value}`)];
    await this.start();
  }

  runDemo() {
    return this.runDev("--demo");
  }

  async runDev(...flags: string[]) {
    this.arguments = [
      "dev",
      ...flags,
      "--nodes=1",
      "--no-self-telemetry",
      `--data-dir=${this.directory}`,
      `--query=${this.address("query")}`,
      `--otlp-http=${this.address("otlp")}`,
      `--otlp-grpc=${this.address("grpc")}`,
      `--node-port=${this.port("node")}`,
    ];
    await this.start();
    await this.waitUntil(async () => this.output.includes("oteld is ready"));
  }

  /** Starts the process with its previous arguments, and waits until it is ready. */
  async start() {
    // An empty environment keeps OTELD_* variables out of the configuration.
    this.process = spawn(BINARY, this.arguments, { env: {} });
    for (const stream of [this.process.stdout, this.process.stderr])
      stream?.on("data", (text) => (this.output += text));
    await this.waitUntil(async () => (await fetch(`${this.url("query")}/readyz`)).ok);
  }

  private get isRunning(): boolean {
    return this.process?.exitCode === null && this.process.signalCode === null;
  }

  private async waitUntil(condition: () => Promise<boolean>) {
    while (!(await condition().catch(() => false))) {
      if (!this.isRunning) throw new Error(`${this.name} exited:\n${this.output}`);
      await delay(100);
    }
  }

  /** Posts JSON, and like an exporter retries while the cluster is unavailable. */
  async post(port: PortName, path: string, body: unknown, headers: Record<string, string> = {}) {
    const request = {
      method: "POST",
      body: JSON.stringify(body),
      headers: { "Content-Type": "application/json", "Idempotency-Key": crypto.randomUUID(), ...headers },
    };
    let response = Response.error();
    await this.waitUntil(async () => (response = await fetch(this.url(port) + path, request)).status !== 503);
    expect(response.status, await response.clone().text()).toBe(200);
    return response.json();
  }

  async kill() {
    if (this.isRunning && this.process?.kill("SIGKILL")) await once(this.process, "exit");
  }

  async dispose() {
    await this.kill();
    this.proxy?.close().closeAllConnections();
    rmSync(this.directory, { recursive: true });
  }
}
