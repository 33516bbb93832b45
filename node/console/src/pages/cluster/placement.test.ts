// Tests the states of replicas and moves.
import { expect, test } from "@playwright/test";
import type { Rebalance, Replica, Shard } from "../../api/cluster";
import { listMoves, placement } from "./placement";

const active = (node: string): Replica => ({ node, state: "active" });
const moving: Shard = {
  shard: 0,
  step: "copying",
  replicas: [active("a"), active("b"), { node: "c", state: "unreachable" }],
  new: [active("a"), active("d")],
};

test("a fault takes precedence over a move", () => {
  expect([..."abcde"].map((node) => placement(moving, node))).toEqual([
    "active",
    "leaving",
    "unreachable",
    "arriving",
    undefined,
  ]);
});

test("planned moves are queued only during a rebalance", () => {
  const moves = [0, 1].map((shard) => ({ shard, from: ["a", "b"], to: ["a", "d"], bytes: 5 }));
  const list = (state: Rebalance["state"]) => listMoves([moving], { state, moves, seconds: null });
  expect(list("running")).toEqual([
    { shard: 0, from: ["b", "c"], to: ["d"], phase: "copying", bytes: 5 },
    { shard: 1, from: ["b"], to: ["d"], phase: "queued", bytes: 5 },
  ]);
  expect(list("idle")).toHaveLength(1);
});
