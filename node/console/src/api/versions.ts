// The versions of a service: when they were deployed, and how their requests fared.
import { findDeploys, versionOf, type Deploy } from "../model/deploys";
import { HAS_FAILED } from "../model/errors";
import { filterMatchers, metricSelector, serviceFilters } from "../model/promql";
import { bucketGrid, type Matrix } from "../model/series";
import { durationLiteral } from "../model/source";
import { DAY, MINUTE, SECOND, type TimeRange } from "../model/time";
import { caller } from "../state/credentials";
import { now } from "../state/router";
import { requestCondition } from "./history";
import { all, andThen, constant, map, type Query } from "./http";
import { previewQuery } from "./metrics";
import { shared } from "./schedule";
import { traceMetrics, traceTotals } from "./traces";

const BY_VERSION = "by (resource.service.version)";
const STEPS_MAX = 120;

/** The service statistics have no versions, so counting them scans spans. */
const SCANNED_RANGE_MAX = DAY;

/** A version that serves half of the requests misses this many in a row once in a million times. */
const MISSED_REQUESTS_MIN = 20;

/** Has a sample of every running process, as the lookback of PromQL does. */
const TARGET_WINDOW_MIN = 5 * MINUTE;

export interface VersionStatistics {
  version: string;
  count: number;
  errors: number;
  p50Ms?: number;
  p95Ms?: number;
  p99Ms?: number;
}

/** Counts a service's requests by version. The result has no series if the range is too long to scan. */
export function versionHistory(service: string, range: TimeRange): Query<Matrix> {
  const grid = bucketGrid(range, STEPS_MAX);
  if (range.end - range.start > SCANNED_RANGE_MAX) return constant({ grid, series: [] });
  return oncePerPage(traceMetrics(`{ ${requestCondition(service)} } | count_over_time() ${BY_VERSION}`, grid));
}

/** Prefers the versions of requests, because a process sends its first metrics only after an export interval. */
export function serviceDeploys(service: string, range: TimeRange): Query<Deploy[]> {
  return andThen(versionHistory(service, range), service, (requests) => {
    if (requests.series.some(versionOf)) return constant(findDeploys(requests, MISSED_REQUESTS_MIN));
    const targets = metricSelector("target_info", filterMatchers(serviceFilters(service)));
    const window = durationLiteral(Math.max(TARGET_WINDOW_MIN, requests.grid.step));
    const query = `count by (service_version) (count_over_time(${targets}[${window}]))`;
    return map(oncePerPage(previewQuery(query, requests.grid)), (processes) => findDeploys(processes, 1));
  });
}

/** All charts of a service ask for its deploys. */
function oncePerPage<T>(query: Query<T>): Query<T> {
  return shared(query, `${caller.value} ${now.value}`);
}

export function versionStatistics(service: string, range: TimeRange): Query<VersionStatistics[]> {
  const requests = requestCondition(service);
  const totals = all(
    traceTotals(`{ ${requests} } | count_over_time() ${BY_VERSION}`, range),
    traceTotals(`{ ${requests} && ${HAS_FAILED} } | count_over_time() ${BY_VERSION}`, range),
    traceTotals(`{ ${requests} } | quantile_over_time(duration, 0.5, 0.95, 0.99) ${BY_VERSION}`, range),
  );
  return map(totals, ([counts, failures, quantiles]) =>
    counts.map((row) => {
      const version = versionOf(row);
      const quantileMs = (wanted: string) => {
        const found = quantiles.find(
          ({ labels: { p, ...labels } }) => p === wanted && versionOf({ labels }) === version,
        );
        return found && found.value * SECOND;
      };
      return {
        version,
        count: row.value,
        errors: failures.find((failed) => versionOf(failed) === version)?.value ?? 0,
        p50Ms: quantileMs("0.5"),
        p95Ms: quantileMs("0.95"),
        p99Ms: quantileMs("0.99"),
      };
    }),
  );
}
