// The requests, operations and neighbours of one service.
import { useMemo } from "preact/hooks";
import { requestHistory } from "../../api/history";
import type { ServiceStatistics, SpanStatistics } from "../../api/services";
import { tagValues } from "../../api/traces";
import { Chart } from "../../components/chart/Chart";
import { Stats } from "../../components/display";
import { Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { ABSENT, formatCount, formatDuration } from "../../model/format";
import { BLUE, RED } from "../../model/plots";
import { timestamps, type Matrix } from "../../model/series";
import { range } from "../../state/range";
import { viewLink } from "../../state/router";
import { useQuery, type QueryState } from "../../state/useQuery";
import { PeerTable } from "./PeerTable";
import { ServiceMap } from "./ServiceMap";
import { ErrorRatio, OperationTable } from "./ServiceTable";
import { buildTopology } from "./topology";
import { Versions } from "./Versions";

const CHART_PIXELS = 160;

export function ServiceDetails({ service, result }: { service: string; result: QueryState<ServiceStatistics> }) {
  // This runs concurrently with the statistics.
  const history = useQuery(requestHistory(service, range.value));
  return (
    <Result of={result}>
      {({ services, dependencies }) =>
        !services[0] ? (
          <EmptyRange title="This service sent no spans" />
        ) : (
          <div class="stack">
            <Totals requests={services[0].requests} />
            <History result={history} />
            <Versions service={service} />
            <Panel
              title="Operations"
              note="The totals include all server, consumer and internal root spans, even long polls and streams."
            >
              <OperationTable service={services[0]} />
            </Panel>
            <Neighbours services={services} dependencies={dependencies} />
          </div>
        )
      }
    </Result>
  );
}

function Neighbours({ services, dependencies }: Pick<ServiceStatistics, "services" | "dependencies">) {
  // The statistics of one service do not tell whether its peers have the names of other services.
  const hasPeers = dependencies.some(({ virtual_node }) => virtual_node === "server");
  const names = useQuery(hasPeers ? tagValues("resource.service.name", range.value) : undefined).data;
  const topology = useMemo(() => buildTopology(names ?? [], dependencies), [names, dependencies]);
  return (
    <>
      <ServiceMap services={services} topology={topology} />
      <PeerTable peers={topology.peers} />
    </>
  );
}

function Totals({ requests }: { requests: SpanStatistics }) {
  const items = {
    Requests: formatCount(requests.count),
    Errors: <ErrorRatio of={requests} />,
    p50: <Latency percentile="p50" millis={requests.latency?.p50_ms} />,
    p95: <Latency percentile="p95" millis={requests.latency?.p95_ms} />,
    p99: <Latency percentile="p99" millis={requests.latency?.p99_ms} />,
  };
  return <Stats items={items} />;
}

/** Leads to the slowest operations, because one long poll or stream can dominate the latency of a service. */
function Latency({ percentile, millis }: { percentile: string; millis?: number }) {
  if (millis === undefined) return <>{ABSENT}</>;
  return (
    <a
      href={viewLink({ "sort.Operations": `-${percentile}` })}
      title={`Show the operations by ${percentile}`}
      onClick={() => document.querySelector("section[aria-label=Operations]")?.scrollIntoView()}
    >
      {formatDuration(millis)}
    </a>
  );
}

function History({ result }: { result: QueryState<[Matrix, Matrix, Matrix]> }) {
  return (
    <Result of={result}>
      {([rate, errors, duration]) => (
        <div class="columns">
          <Panel title="Rate">
            <RateChart name="requests" color={BLUE} matrix={rate} />
          </Panel>
          <Panel title="Errors">
            <RateChart name="failed requests" color={RED} matrix={errors} />
          </Panel>
          <Panel title="Duration">
            <Chart label="Duration percentiles" matrix={duration} height={CHART_PIXELS} unit="seconds" />
          </Panel>
        </div>
      )}
    </Result>
  );
}

function RateChart({ name, color, matrix }: { name: string; color: string; matrix: Matrix }) {
  // An interval without requests has no sample.
  const values = timestamps(matrix.grid).map((_, index) => matrix.series[0]?.values[index] ?? 0);
  return (
    <Chart
      label={`Rate of ${name}`}
      matrix={matrix}
      height={CHART_PIXELS}
      toPlots={() => [{ name, color, values, intervals: matrix.series[0]?.intervals }]}
      unit="/s"
    />
  );
}
