// Lays out services from left to right, callers before callees.
import { graphlib, layout } from "@dagrejs/dagre";
import type { Dependency } from "../../api/services";

const NODE_WIDTH = 176;

/** From this size on, nodes have room only for their names. */
const COMPACT_NODES_MIN = 16;

interface Point {
  x: number;
  y: number;
}

export interface ServiceGraph {
  width: number;
  height: number;
  isCompact: boolean;
  /** Positions are centres. */
  nodes: (Point & { name: string; width: number; height: number })[];
  edges: { dependency: Dependency; path: string; label: Point }[];
}

export function layOut(services: string[], dependencies: Dependency[]): ServiceGraph {
  const names = [...new Set([...services, ...dependencies.flatMap(({ client, server }) => [client, server])])].sort();
  // The library uses ids as object keys, so they must not be untrusted names.
  const id = (name: string) => `n${names.indexOf(name)}`;
  const isCompact = names.length >= COMPACT_NODES_MIN;
  const graph = new graphlib.Graph().setGraph({
    rankdir: "LR",
    nodesep: isCompact ? 4 : 18,
    edgesep: isCompact ? 4 : 14,
    ranksep: 64,
    marginx: 16,
    marginy: 16,
  });
  for (const name of names) graph.setNode(id(name), { width: NODE_WIDTH, height: isCompact ? 26 : 52 });
  for (const { client, server } of dependencies)
    graph.setEdge(id(client), id(server), { width: 44, height: 14, labelpos: "c" });
  layout(graph);

  const edges = dependencies.map((dependency) => {
    const [from, to] = [id(dependency.client), id(dependency.server)];
    const { points, x, y } = graph.edge(from, to);
    return { dependency, path: route(graph.node(from), points.slice(1, -1), graph.node(to)), label: { x, y } };
  });
  const { width, height } = graph.graph();
  return { width, height, isCompact, edges, nodes: names.map((name) => ({ ...graph.node(id(name)), name })) };
}

/** Returns an SVG path between the facing sides of two nodes, which passes each waypoint horizontally. */
function route(from: Point, waypoints: Point[], to: Point): string {
  const side = (Math.sign(to.x - from.x) * NODE_WIDTH) / 2;
  const points = [{ x: from.x + side, y: from.y }, ...waypoints, { x: to.x - side, y: to.y }];
  const segments = points.map(({ x, y }, index) => {
    const previous = points[index - 1];
    if (!previous) return `M${x} ${y}`;
    const middle = (previous.x + x) / 2;
    return `C${middle} ${previous.y} ${middle} ${y} ${x} ${y}`;
  });
  return segments.join("");
}
