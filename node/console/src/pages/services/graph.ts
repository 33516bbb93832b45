// Lays out services from left to right, callers before callees.
import { graphlib, layout } from "@dagrejs/dagre";
import type { MapEdge, MapNode } from "./topology";

const NODE_WIDTH = 176;
const LANE_HEIGHT = 16;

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
  nodes: (Point & { node: MapNode; width: number; height: number })[];
  edges: { edge: MapEdge; path: string; label: Point }[];
}

/** Places `services` even if they have no edges. */
export function layOut(services: MapNode[], edges: MapEdge[]): ServiceGraph {
  const byId = new Map([...services, ...edges.flatMap(({ from, to }) => [from, to])].map((node) => [node.id, node]));
  const nodes = [...byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
  // The library uses ids as object keys, so they must not be untrusted names.
  const id = (node: MapNode) => `n${nodes.findIndex((known) => known.id === node.id)}`;
  const isCompact = nodes.length >= COMPACT_NODES_MIN;
  const graph = new graphlib.Graph().setGraph({
    rankdir: "LR",
    nodesep: isCompact ? 4 : 18,
    edgesep: isCompact ? 4 : 14,
    ranksep: 64,
    marginx: 16,
    marginy: 16,
  });
  // A request and a message between the same nodes share one route, in two lanes.
  const hasTwin = (edge: MapEdge) =>
    edges.some((other) => other !== edge && other.from.id === edge.from.id && other.to.id === edge.to.id);
  for (const node of nodes) graph.setNode(id(node), { width: NODE_WIDTH, height: isCompact ? 26 : 52 });
  for (const edge of edges)
    graph.setEdge(id(edge.from), id(edge.to), {
      width: 44,
      height: LANE_HEIGHT * (hasTwin(edge) ? 2 : 1),
      labelpos: "c",
    });
  layout(graph);

  const placed = edges.map((edge) => {
    const offset = hasTwin(edge) ? (edge.isMessage ? LANE_HEIGHT : -LANE_HEIGHT) / 2 : 0;
    const inLane = ({ x, y }: Point) => ({ x, y: y + offset });
    const from = id(edge.from);
    const to = id(edge.to);
    const { points, x, y } = graph.edge(from, to);
    const path = route(inLane(graph.node(from)), points.slice(1, -1).map(inLane), inLane(graph.node(to)));
    return { edge, path, label: inLane({ x, y }) };
  });
  const { width, height } = graph.graph();
  return { width, height, isCompact, edges: placed, nodes: nodes.map((node) => ({ ...graph.node(id(node)), node })) };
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
