// Derives the state of each replica and each move from the shard map.
import type { Rebalance, Replica, ReplicaState, Shard } from "../../api/cluster";

export type Placement = ReplicaState | "arriving" | "leaving";

export const PHASES = ["queued", "fencing", "copying"] as const;

export interface Move {
  shard: number;
  from: string[];
  to: string[];
  phase: (typeof PHASES)[number];
  bytes?: number | null;
}

/** Returns nothing if the node has no replica of the shard. A fault takes precedence over a move. */
export function placement(shard: Shard, node: string): Placement | undefined {
  const current = shard.replicas.find((replica) => replica.node === node);
  const target = shard.new?.find((replica) => replica.node === node);
  const state = (current ?? target)?.state;
  if (!state || !shard.new || state === "unreachable" || state === "read_only") return state;
  if (!current) return "arriving";
  return target ? state : "leaving";
}

/** Lists the running moves, and then those that a running or paused rebalance has yet to begin. */
export function listMoves(shards: Shard[], rebalance?: Rebalance): Move[] {
  const names = (replicas: Replica[]) => replicas.map(({ node }) => node);
  const plan = rebalance?.moves ?? [];
  const running = shards.flatMap(({ shard, replicas, new: targets, step = "fencing" }): Move[] => {
    const bytes = plan.find((move) => move.shard === shard)?.bytes;
    return targets ? [{ shard, ...changedNodes(names(replicas), names(targets)), phase: step, bytes }] : [];
  });
  const isPlanned = rebalance?.state === "running" || rebalance?.state === "paused";
  const queued = plan
    .filter(({ shard }) => isPlanned && !running.some((move) => move.shard === shard))
    .map(({ shard, from, to, bytes }): Move => ({ shard, ...changedNodes(from, to), phase: "queued", bytes }));
  return [...running, ...queued];
}

function changedNodes(before: string[], after: string[]) {
  return { from: before.filter((node) => !after.includes(node)), to: after.filter((node) => !before.includes(node)) };
}
