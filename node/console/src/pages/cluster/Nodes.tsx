// The table of nodes.
import type { ClusterNode, ClusterStatus } from "../../api/cluster";
import { Badge } from "../../components/display";
import { Panel } from "../../components/layout";
import { numberColumn, Table, type Column } from "../../components/Table";
import { ABSENT, formatBytes, formatRate, plural } from "../../model/format";
import { NODE_TONES } from "./tones";

export function Nodes({ status: { nodes, meta } }: { status: ClusterStatus }) {
  const columns: Column<ClusterNode>[] = [
    { title: "Name", cell: ({ name }) => <strong>{name}</strong>, order: ({ name }) => name },
    {
      title: "State",
      cell: ({ state }) => <Badge tone={NODE_TONES[state]}>{state}</Badge>,
      order: ({ state }) => state,
    },
    {
      title: "Roles",
      kind: "wide",
      cell: ({ name, roles }) => (
        <span class="row">
          {roles.join(", ")} {name === meta.leader && <Badge>meta leader</Badge>}
        </span>
      ),
    },
    { title: "Zone", cell: ({ zone }) => zone ?? ABSENT, order: ({ zone }) => zone ?? "" },
    { title: "Version", cell: ({ version }) => version ?? ABSENT, order: ({ version }) => version ?? "" },
    { title: "Address", cell: ({ address }) => <code class="muted">{address}</code> },
    numberColumn("Shards", (node) => node.shards),
    numberColumn("Ingest", (node) => node.ingest_items_per_second, formatRate),
    numberColumn("Disk used", (node) => node.disk_bytes, formatBytes),
    numberColumn("Disk free", (node) => node.disk_free_bytes, formatBytes),
    { title: "Full in", kind: "number", cell: fullIn, order: (node) => node.days_until_full ?? Infinity },
  ];
  return (
    <Panel title="Nodes">
      <Table name="Nodes" columns={columns} rows={nodes} />
    </Panel>
  );
}

function fullIn({ days_until_full: days, disk_bytes }: ClusterNode): string {
  if (days === null) return disk_bytes === null ? ABSENT : "over a year";
  return days < 10 ? `${days.toFixed(1)} days` : plural(days, "day");
}
