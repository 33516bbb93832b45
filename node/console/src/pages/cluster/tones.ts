// The colours of cluster and node states.
import type { NodeState, Verdict } from "../../api/cluster";
import type { Tone } from "../../components/display";

export const VERDICT_TONES: Record<Verdict, Tone> = { healthy: "good", degraded: "warning", unavailable: "bad" };

export const NODE_TONES: Record<NodeState, Tone> = {
  active: "good",
  joining: "info",
  draining: "info",
  unreachable: "bad",
  down: "bad",
  removed: "neutral",
};
