// The sizes and size limits of all tenants.
import { isDenial, statusOf } from "../../api/http";
import { clusterUsage, type TenantSize } from "../../api/usage";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { numberColumn, Table, type Column } from "../../components/Table";
import { formatBytes, plural } from "../../model/format";
import { sum } from "../../model/series";
import { viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { commandColumn, sizeColumns } from "./columns";

export function Tenants() {
  const result = useQuery(clusterUsage);
  if (isDenial(result.error)) return <p class="muted">Listing all tenants needs a token with the monitor scope.</p>;
  if (statusOf(result.error) === 404) {
    return (
      <p class="muted">
        To list all tenants, open this page at the address in <code>listen.admin</code>.
      </p>
    );
  }
  const rows = result.data?.tenants ?? [];
  const bytes = sum(rows.map((row) => row.bytes));
  const totals = `${formatBytes(bytes)} in ${plural(rows.length, "tenant")}`;
  const empty = <Empty title="No tenant has flushed rows yet" />;
  return (
    <Panel title="Tenants" note={result.data && `${totals}, and ${formatBytes(result.data.wal_bytes)} of WAL`}>
      <Result of={result}>
        {() => <Table name="Tenants" columns={columns(bytes)} rows={rows} pageSize={10} empty={empty} />}
      </Result>
    </Panel>
  );
}

function columns(totalBytes: number): Column<TenantSize>[] {
  return [
    {
      title: "Tenant",
      kind: "wide",
      cell: ({ tenant }) => <a href={viewLink({ tenant })}>{tenant}</a>,
      order: ({ tenant }) => tenant,
    },
    ...sizeColumns(totalBytes),
    numberColumn("Daily growth", (row) => row.daily_growth_bytes, formatBytes),
    numberColumn("Rollups", (row) => row.rollup_bytes, formatBytes),
    numberColumn("Limit", (row) => row.bytes_max, formatBytes),
    commandColumn("Preview a size limit"),
  ];
}
