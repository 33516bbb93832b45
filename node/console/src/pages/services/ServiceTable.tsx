// Rate, errors and duration by service or by operation.
import type { Operation, Service, SpanStatistics } from "../../api/services";
import { Meter } from "../../components/display";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { formatCount, formatDuration, formatPercent, formatRate } from "../../model/format";
import { formatTerms } from "../../model/terms";
import { traceSearchLink } from "../../state/links";
import { pageLink } from "../../state/router";
import { errorRatio, isFailing, type Outcomes } from "./health";

function statisticsColumns<Row>(rows: Row[], of: (row: Row) => SpanStatistics): Column<Row>[] {
  const rate = (row: Row) => of(row).rate;
  const peak = Math.max(...rows.map(rate));
  return [
    { ...numberColumn("Rate", rate), cell: (row) => <Meter share={rate(row) / peak}>{formatRate(rate(row))}</Meter> },
    { ...numberColumn("Errors", (row) => errorRatio(of(row))), cell: (row) => <ErrorRatio of={of(row)} /> },
    secondary(numberColumn("p50", (row) => of(row).latency?.p50_ms, formatDuration)),
    numberColumn("p95", (row) => of(row).latency?.p95_ms, formatDuration),
    secondary(numberColumn("p99", (row) => of(row).latency?.p99_ms, formatDuration)),
  ];
}

export function ErrorRatio({ of }: { of: Outcomes }) {
  return <span class={isFailing(of) ? "bad" : undefined}>{formatPercent(errorRatio(of))}</span>;
}

function ErrorLogs({ name, error_logs: count }: Service) {
  const level = { key: "level", value: "error" };
  const href = pageLink("logs", { text: formatTerms([{ key: "service", value: name }, level]) });
  return count > 0 ? <a href={href}>{formatCount(count)}</a> : "0";
}

interface ServiceTableProps {
  services: Service[];
  link(service: string): string;
  pageSize?: number;
}

export function ServiceTable({ services, link, pageSize }: ServiceTableProps) {
  const columns: Column<Service>[] = [
    {
      title: "Service",
      kind: "wide",
      cell: ({ name }) => <a href={link(name)}>{name}</a>,
      order: ({ name }) => name,
    },
    ...statisticsColumns(services, (service) => service.requests),
    secondary({ ...numberColumn("Error logs", (service) => service.error_logs), cell: ErrorLogs }),
  ];
  return <Table name="Services" columns={columns} rows={services} pageSize={pageSize} />;
}

export function OperationTable({ service }: { service: Service }) {
  const link = ({ name }: Operation) => (
    <a href={traceSearchLink({ service: service.name, operation: name })}>{name || "(unnamed)"}</a>
  );
  const columns: Column<Operation>[] = [
    { title: "Operation", kind: "wide", cell: link, order: ({ name }) => name },
    secondary({ title: "Kind", cell: ({ kind }) => <span class="muted">{kind}</span>, order: ({ kind }) => kind }),
    ...statisticsColumns(service.operations, (operation) => operation),
  ];
  // Middleware runs for every route, and so would lead a list in the order of rates.
  const rank = ({ kind }: Operation) => (kind === "server" || kind === "consumer" ? 0 : kind === "internal" ? 2 : 1);
  const rows = service.operations.toSorted((a, b) => rank(a) - rank(b));
  return <Table name="Operations" columns={columns} rows={rows} />;
}
