// Service level objectives, and their error budgets (proto/api/src/slos.rs).
import { rateGrid, type Grid, type Labels, type Matrix } from "../model/series";
import { durationLiteral, replaceSyntax } from "../model/source";
import { STATISTICS_LAG_MAX } from "../model/statistics";
import { MINUTE, SECOND, type TimeRange } from "../model/time";
import { all, get, map, rangeParams, write, type Query } from "./http";
import { instantQuery, rangeQuery, type InstantValue } from "./metrics";

const API = "/api/v1/slos";
const STEPS_MAX = 120;

/** Scraped metrics usually have a sample per minute, and a rate needs two. */
const SCRAPED_WINDOW_MIN = 5 * MINUTE;

/** It has either a `service`, or `errors` and `total`. */
export interface Slo {
  name: string;
  /** A percentage. */
  objective: number;
  period?: string | null;
  service?: string | null;
  operation?: string | null;
  latency?: string | null;
  errors?: string | null;
  total?: string | null;
  labels?: Labels;
}

export interface SloStatus {
  slo: Slo;
  file: string;
  /** Identifies the content of an editable SLO. */
  version?: string;
  period_seconds: number;
  /** The severities of its firing alerts. */
  firing: string[];
  /** Whether its rules await their first evaluation. */
  is_waiting: boolean;
  error: string | null;
  /** PromQL with the variable `$window`. */
  queries: { errors: string; total: string; error_ratio: string; budget_left: string };
}

export const slos = map(get<{ slos: SloStatus[] }>(API), ({ slos }) => slos);

/** Other SLOs come from files that an administrator loaded. */
export function isEditable({ file }: SloStatus): boolean {
  return file.startsWith("console/");
}

/** Fails with status 409 if the SLO does not have the `version` that was edited. */
export function putSlo(slo: Slo, replace: boolean, version?: string): Promise<void> {
  return write("PUT", `${API}/${encodeURIComponent(slo.name)}`, { slo, replace, version });
}

export function deleteSlo(name: string): Promise<void> {
  return write("DELETE", `${API}/${encodeURIComponent(name)}`);
}

/** The share of events that may be bad. */
export function allowedRatio({ objective }: Slo): number {
  return 1 - objective / 100;
}

function withWindow(query: string, millis: number): string {
  return replaceSyntax(query, /\$window\b/, () => durationLiteral(millis));
}

function onlyNumber([first]: InstantValue[]): number | null {
  return first && Number.isFinite(Number(first.value)) ? Number(first.value) : null;
}

/** Returns the share of the budget that is left, or null without events. */
export function budgetLeft({ queries, period_seconds }: SloStatus, time: number): Query<number | null> {
  return map(instantQuery(withWindow(queries.budget_left, period_seconds * SECOND), time), onlyNumber);
}

/** Returns the number of events in the period up to `time`. */
export function periodEvents({ queries, period_seconds }: SloStatus, time: number): Query<number> {
  const rate = instantQuery(`sum(${withWindow(queries.total, period_seconds * SECOND)}\n)`, time);
  return map(rate, (values) => (onlyNumber(values) ?? 0) * period_seconds);
}

export function hasErrorSeries({ queries, period_seconds }: SloStatus, time: number): Query<boolean> {
  const count = instantQuery(`count(${withWindow(queries.errors, period_seconds * SECOND)}\n)`, time);
  return map(count, (values) => values.length > 0);
}

/** Counts the minutes whose service statistics are due, but are missing or outdated. */
export function unstoredMinutes({ start, end }: TimeRange): Query<number> {
  // The endpoint rounds the end up.
  const settled = { start, end: end - STATISTICS_LAG_MAX - MINUTE };
  const statistics = get<{ scanned_minutes: number }>("/api/v1/services/stats", { ...rangeParams(settled), limit: 1 });
  return map(statistics, ({ scanned_minutes }) => scanned_minutes);
}

export interface BurnHistory {
  errorRatio: Matrix;
  /** The number of bad events per step, in the series that have any. */
  badEvents: Matrix;
}

/** Ends at the range's last whole minute, so that a long step does not hide the latest events. */
function gridEndingWith(range: TimeRange): Grid {
  const step = Math.max(MINUTE, rateGrid(range, STEPS_MAX).step);
  const end = range.end - (range.end % MINUTE);
  const count = Math.max(1, Math.ceil((end - range.start) / step));
  return { start: end - (count - 1) * step, end, step };
}

export function burnHistory({ slo, queries }: SloStatus, range: TimeRange): Query<BurnHistory> {
  const grid = gridEndingWith(range);
  const step = Math.max(grid.step, slo.service ? MINUTE : SCRAPED_WINDOW_MIN);
  const errorRatio = rangeQuery(withWindow(queries.error_ratio, step), grid);
  const badEvents = rangeQuery(`((${withWindow(queries.errors, step)}\n) > 0) * ${grid.step / SECOND}`, grid);
  // The step is part of both queries, so a board or an alert could not reuse them.
  return map(all(errorRatio, badEvents), ([errorRatio, badEvents]) => ({
    errorRatio: { ...errorRatio, source: undefined },
    badEvents: { ...badEvents, source: undefined },
  }));
}
