// The replicas, with a row per storage node and a column per shard.
import type { ClusterNode, Shard } from "../../api/cluster";
import type { Tone } from "../../components/display";
import { Panel } from "../../components/layout";
import { Empty } from "../../components/states";
import { placement, type Placement } from "./placement";

/** The symbols distinguish the states without colour. */
const APPEARANCES: Record<Placement, { label: string; tone: Tone; symbol: string }> = {
  active: { label: "active", tone: "good", symbol: "" },
  catching_up: { label: "catching up", tone: "warning", symbol: "~" },
  arriving: { label: "arriving", tone: "info", symbol: "+" },
  leaving: { label: "leaving", tone: "info", symbol: "−" },
  read_only: { label: "read-only", tone: "warning", symbol: "!" },
  unreachable: { label: "unreachable", tone: "bad", symbol: "×" },
  unknown: { label: "unknown", tone: "neutral", symbol: "?" },
};

const SHARDS_PER_LABEL = 4;

export function ShardGrid({ nodes, shards }: { nodes: ClusterNode[]; shards: Shard[] }) {
  const storageNodes = nodes.filter(({ roles }) => roles.includes("storage")).map(({ name }) => name);
  const names = new Set([...storageNodes, ...shards.flatMap(({ replicas }) => replicas.map(({ node }) => node))]);
  if (shards.length === 0)
    return (
      <Panel title="Shards">
        <Empty title="No shards yet">They are placed once enough storage nodes have joined.</Empty>
      </Panel>
    );
  return (
    <Panel title="Shards">
      <div class="scroll" tabIndex={0}>
        <div class="shard-grid" style={{ "--shards": shards.length }}>
          <span />
          {shards.map(({ shard }, index) => (
            <small aria-hidden="true">{index % SHARDS_PER_LABEL === 0 && shard}</small>
          ))}
          {[...names].map((node) => (
            <>
              <span class="shard-node">{node}</span>
              {shards.map((shard) => (
                <Cell shard={shard} node={node} />
              ))}
            </>
          ))}
        </div>
      </div>
      <p class="footnote">
        {Object.values(APPEARANCES).map(({ label, tone, symbol }) => (
          <span class="shard-key">
            <span class="replica" data-tone={tone}>
              {symbol}
            </span>
            {label}
          </span>
        ))}
      </p>
    </Panel>
  );
}

function Cell({ shard, node }: { shard: Shard; node: string }) {
  const state = placement(shard, node);
  if (!state) return <span class="replica" />;
  const { label, tone, symbol } = APPEARANCES[state];
  return (
    <span class="replica" role="img" data-tone={tone} title={`Shard ${shard.shard} on ${node}: ${label}`}>
      {symbol}
    </span>
  );
}
