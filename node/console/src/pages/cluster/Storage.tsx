// The stored bytes by tenant, signal and tier.
import { storageUsage, type StorageUsage } from "../../api/cluster";
import { Meter } from "../../components/display";
import { Panel } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { numberColumn, Table, type Column } from "../../components/Table";
import { formatBytes, formatTime } from "../../model/format";
import { sum } from "../../model/series";
import { SECOND } from "../../model/time";
import { useQuery } from "../../state/useQuery";

const totalBytes = (usage: StorageUsage) => sum(usage.bytes_by_age);
const tieredBytes = (usage: StorageUsage) => usage.tiered_bytes;
const localBytes = (usage: StorageUsage) => Math.max(0, totalBytes(usage) - tieredBytes(usage));

export function Storage({ isPartial }: { isPartial: boolean }) {
  const result = useQuery(storageUsage, 5 * SECOND);
  const rows = result.data?.toSorted((a, b) => totalBytes(b) - totalBytes(a)) ?? [];
  const [local, tiered] = [sum(rows.map(localBytes)), sum(rows.map(tieredBytes))];
  const note = `${formatBytes(local)} on disk and ${formatBytes(tiered)} in the object store, over all replicas`;
  const empty = (
    <Empty title="No segments yet">New data is in the write-ahead log, and appears here after a flush.</Empty>
  );
  return (
    <Panel title="Storage" note={rows.length > 0 && note}>
      {isPartial && <Notice tone="warning">These figures omit the nodes that do not respond.</Notice>}
      <Result of={result}>
        {() => <Table name="Storage" columns={columns(local + tiered)} rows={rows} empty={empty} />}
      </Result>
      {rows.length > 0 && (
        <p class="footnote">
          These figures count flushed segments, in two-hour windows; “Disk used” also includes the write-ahead log.
          After a move, they are estimates until compaction.
        </p>
      )}
    </Panel>
  );
}

function columns(clusterBytes: number): Column<StorageUsage>[] {
  return [
    { title: "Tenant", cell: ({ tenant }) => tenant ?? "(several tenants)", order: ({ tenant }) => tenant ?? "" },
    { title: "Signal", kind: "wide", cell: ({ signal }) => signal, order: ({ signal }) => signal },
    numberColumn("Oldest window", (usage) => Number(usage.oldest_unix_nano) / 1e6, formatTime),
    numberColumn("Rows", ({ rows }) => rows),
    numberColumn("Disk", localBytes, formatBytes),
    numberColumn("Object store", tieredBytes, formatBytes),
    {
      ...numberColumn("Total", totalBytes),
      cell: (usage) => <Meter share={totalBytes(usage) / clusterBytes}>{formatBytes(totalBytes(usage))}</Meter>,
    },
  ];
}
