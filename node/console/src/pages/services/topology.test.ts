// Tests how dependencies become the nodes and edges of the service map.
import { expect, test } from "@playwright/test";
import type { Dependency } from "../../api/services";
import { buildTopology, OVERFLOW } from "./topology";

const DATABASE = { connection_type: "database", virtual_node: "server" } as const;
const HOST = { connection_type: "virtual_node", virtual_node: "server" } as const;
const MESSAGE = { connection_type: "messaging_system" } as const;

function call(client: string, server: string, more: Partial<Dependency> = {}): Dependency {
  return { client, server, connection_type: null, virtual_node: null, calls: 1, errors: 0, rate: 1, ...more };
}

function describe(services: string[], dependencies: Dependency[]): string[] {
  return buildTopology(services, dependencies).edges.map(
    ({ from, to, isMessage, calls, errors }) =>
      `${from.kind} ${from.name} ${isMessage ? "~>" : "->"} ${to.kind} ${to.name} ${errors}/${calls}`,
  );
}

test("the labels of a dependency determine the kinds of its ends", () => {
  const dependencies = [
    call("user", "user", { connection_type: "virtual_node", virtual_node: "client" }),
    call("a", "localhost", DATABASE),
    call("a", "localhost", HOST),
    call("a", "kafka", { ...MESSAGE, virtual_node: "server" }),
    call("kafka", "b", { ...MESSAGE, virtual_node: "client", errors: 1 }),
  ];
  expect(describe([], dependencies)).toEqual([
    "user user -> service user 0/1",
    "service a -> database localhost 0/1",
    "service a -> host localhost 0/1",
    "service a ~> broker kafka 0/1",
    "broker kafka ~> service b 1/1",
  ]);
  expect(buildTopology([], dependencies).peers[0]).toMatchObject({ calls: 2, errors: 1, services: ["a", "b"] });
});

test("a peer with the name of a service is that service, and only messages keep their own edge", () => {
  const dependencies = [
    call("a", "b", { calls: 5 }),
    call("a", "b", { ...HOST, errors: 1 }),
    call("a", "b", MESSAGE),
    call("a", "c", DATABASE),
  ];
  expect(describe(["c"], dependencies)).toEqual([
    "service a -> service b 1/6",
    "service a ~> service b 0/1",
    "service a -> service c 0/1",
  ]);
});

test("rare hosts are folded, except for those that fail most", () => {
  const hosts = Array.from({ length: 1000 }, (_, index) =>
    call("a", `h${index}`, { ...HOST, calls: index < 8 ? 100 : 2, errors: index >= 996 ? 1 + (index % 2) : 0 }),
  );
  const edges = describe([], [...hosts, call("a", "redis", DATABASE)]);
  expect(edges.slice(7)).toEqual([
    "service a -> host h7 0/100",
    "service a -> host 989 other hosts 1/1978",
    "service a -> host h996 1/2",
    "service a -> host h997 2/2",
    "service a -> host h999 2/2",
    "service a -> database redis 0/1",
  ]);
  expect(buildTopology([], hosts).peers).toHaveLength(1000);
  expect(buildTopology([], hosts.slice(0, 9)).hasFoldedPeers).toBe(false);
});

test("the overflow of peers is a group, and differs from that of services", () => {
  expect(describe([OVERFLOW], [call(OVERFLOW, OVERFLOW, HOST)])).toEqual([
    `service ${OVERFLOW} -> host Other hosts 0/1`,
  ]);
});
