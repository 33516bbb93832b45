// The health, nodes, shards and storage of the cluster, as the serving node sees them.
import { clusterStatus, shardList, type ClusterStatus } from "../../api/cluster";
import { all, statusOf } from "../../api/http";
import { Stats } from "../../components/display";
import { Page } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { formatBytes, formatRate } from "../../model/format";
import { sum } from "../../model/series";
import { SECOND } from "../../model/time";
import { useQuery } from "../../state/useQuery";
import { Moves } from "./Moves";
import { Nodes } from "./Nodes";
import { ShardGrid } from "./ShardGrid";
import { Storage } from "./Storage";
import { VERDICT_TONES } from "./tones";

const POLL_INTERVAL = 2 * SECOND;

export function ClusterPage() {
  const result = useQuery(all(clusterStatus, shardList), POLL_INTERVAL);
  return (
    <Page title="Cluster" actions={result.data && <span class="muted">Updated automatically</span>}>
      {statusOf(result.error) === 404 ? (
        <Empty title="The admin API is on another port">
          Open this page at the address in <code>listen.admin</code>, or run <code>otelctl cluster status</code>.
        </Empty>
      ) : (
        <Result of={result}>
          {([status, shards]) => (
            <div class="stack">
              <Health status={status} />
              <Nodes status={status} />
              <ShardGrid nodes={status.nodes} shards={shards} />
              <Moves shards={shards} pollMs={POLL_INTERVAL} />
              <Storage isPartial={status.nodes.some((node) => node.shards > 0 && node.disk_bytes === null)} />
            </div>
          )}
        </Result>
      )}
    </Page>
  );
}

function Health({ status: { verdict, reasons, notes, nodes, shards } }: { status: ClusterStatus }) {
  const totals = {
    "Active nodes": `${nodes.filter(({ state }) => state === "active").length} of ${nodes.length}`,
    "Fully replicated shards": `${shards.total - shards.under_replicated} of ${shards.total}`,
    "Ingested items": formatRate(sum(nodes.map((node) => node.ingest_items_per_second))),
    "Disk used": formatBytes(sum(nodes.map((node) => node.disk_bytes))),
  };
  return (
    <>
      <Notice tone={VERDICT_TONES[verdict]}>
        <strong>The cluster is {verdict}.</strong>
        {[...reasons, ...notes].map((reason) => (
          <p>{reason}</p>
        ))}
      </Notice>
      <Stats items={totals} />
    </>
  );
}
