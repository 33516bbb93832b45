// Turns the dependencies of the API into the nodes and edges of the service map.
import type { Dependency } from "../../api/services";
import { formatCount } from "../../model/format";
import type { PeerKind } from "../../model/traceql";

/** The name under which the server counts the peers beyond its limit. */
export const OVERFLOW = "__overflow__";

/** Of each kind, the map shows the busiest peers, and of the others those with the most failed calls. */
const BUSY_PEERS_MAX = 8;
const FAILING_PEERS_MAX = 3;

export const PEER_TITLES: Record<PeerKind, string> = { database: "Database", broker: "Broker", host: "Outside host" };

export interface MapNode {
  id: string;
  name: string;
  kind: "service" | "user" | PeerKind;
  /** Whether the node stands for several peers. */
  isGroup: boolean;
  /** The calls for which the node sent no span: for a peer, all of them. */
  calls: number;
  errors: number;
}

export interface Peer extends MapNode {
  kind: PeerKind;
  /** The services that call the peer or receive its messages. */
  services: string[];
}

export interface MapEdge {
  from: MapNode;
  to: MapNode;
  isMessage: boolean;
  calls: number;
  errors: number;
  rate: number;
}

export interface Topology {
  edges: MapEdge[];
  /** All peers, including the folded ones, the busiest first. */
  peers: Peer[];
  hasFoldedPeers: boolean;
}

export function isPeer(node: MapNode): node is Peer {
  return node.kind !== "service" && node.kind !== "user";
}

export function createNode(kind: MapNode["kind"], name: string): MapNode {
  return { id: `${kind} ${name}`, name, kind, isGroup: false, calls: 0, errors: 0 };
}

/** A peer that has the name of one of `services`, or of a service in `dependencies`, is that service. */
export function buildTopology(services: string[], dependencies: Dependency[]): Topology {
  const { edges, peers } = resolveEnds(services, dependencies);
  const groups = foldRarePeers(peers);

  // Folding joins edges, and so does a service that is also an outside host.
  const merged = new Map<string, MapEdge>();
  for (const edge of edges) {
    const from = groups.get(edge.from) ?? edge.from;
    const to = groups.get(edge.to) ?? edge.to;
    const key = JSON.stringify([from.id, to.id, edge.isMessage]);
    const total = merged.get(key) ?? { from, to, isMessage: edge.isMessage, calls: 0, errors: 0, rate: 0 };
    total.calls += edge.calls;
    total.errors += edge.errors;
    total.rate += edge.rate;
    merged.set(key, total);
  }
  return { edges: [...merged.values()], peers, hasFoldedPeers: groups.size > 0 };
}

function resolveEnds(services: string[], dependencies: Dependency[]): { edges: MapEdge[]; peers: Peer[] } {
  const ends = ["client", "server"] as const;
  const withSpans = dependencies.flatMap((call) => ends.flatMap((end) => (call.virtual_node === end ? [] : call[end])));
  const serviceNames = new Set([...services, ...withSpans]);
  serviceNames.delete(OVERFLOW);

  const nodes = new Map<string, MapNode>();
  function resolve(dependency: Dependency, end: "client" | "server"): MapNode {
    const created = createNode(kindOf(dependency, end, serviceNames), dependency[end]);
    if (isPeer(created)) created.services = [];
    const node = nodes.get(created.id) ?? created;
    nodes.set(node.id, node);
    if (dependency.virtual_node === end) {
      node.calls += dependency.calls;
      node.errors += dependency.errors;
    }
    const service = end === "client" ? dependency.server : dependency.client;
    if (isPeer(node) && !node.services.includes(service)) node.services.push(service);
    return node;
  }
  const edges = dependencies.map((dependency) => ({
    from: resolve(dependency, "client"),
    to: resolve(dependency, "server"),
    isMessage: dependency.connection_type === "messaging_system",
    calls: dependency.calls,
    errors: dependency.errors,
    rate: dependency.rate,
  }));
  return { edges, peers: [...nodes.values()].filter(isPeer).sort((a, b) => b.calls - a.calls) };
}

function kindOf(dependency: Dependency, end: "client" | "server", serviceNames: Set<string>): MapNode["kind"] {
  const type = dependency.connection_type;
  if (dependency.virtual_node !== end) return "service";
  // External callers are not the service that happens to be named `user`.
  if (end === "client" && type === "virtual_node") return "user";
  if (serviceNames.has(dependency[end])) return "service";
  if (type === "database") return "database";
  return type === "messaging_system" ? "broker" : "host";
}

/** Returns the group that replaces each rare peer. `peers` has the busiest first. */
function foldRarePeers(peers: Peer[]): Map<MapNode, MapNode> {
  const groups = new Map<MapNode, MapNode>();
  for (const kind of Object.keys(PEER_TITLES) as PeerKind[]) {
    const ofKind = peers.filter((peer) => peer.kind === kind);
    const overflow = ofKind.filter(({ name }) => name === OVERFLOW);
    const quiet = ofKind.filter(({ name }) => name !== OVERFLOW).slice(BUSY_PEERS_MAX);
    const rare = quiet
      .sort((a, b) => b.errors - a.errors)
      .filter(({ errors }, rank) => errors === 0 || rank >= FAILING_PEERS_MAX);
    // A group of one would take the same room as its member.
    if (overflow.length === 0 && rare.length < 2) continue;

    const name = overflow.length > 0 ? `Other ${kind}s` : `${formatCount(rare.length)} other ${kind}s`;
    const group = { ...createNode(kind, name), id: `group ${kind}`, isGroup: true };
    for (const peer of [...rare, ...overflow]) {
      group.calls += peer.calls;
      group.errors += peer.errors;
      groups.set(peer, group);
    }
  }
  return groups;
}
