// The Loki API.
import { displayText } from "../model/errors";
import { base64url } from "../model/jwt";
import { withoutAnsiColors } from "../model/line";
import { countBy } from "../model/logql";
import { queryString } from "../model/params";
import { align, bucketGrid, sum, type Grid, type Labels, type Matrix, type Series } from "../model/series";
import { INTERVAL } from "../model/source";
import { HOUR, SECOND, toNanos, type TimeRange } from "../model/time";
import { tenant, token } from "../state/credentials";
import { all, get, map, orElse, rangeParams, type Query } from "./http";
import {
  CHARTED_VALUES_MAX,
  instantQuery,
  rangeQuery,
  recordSearch,
  type InstantValue,
  type NamedCount,
} from "./metrics";

const API = "/loki/api/v1";

/** The default of `query.entries_max`. A server may have a lower limit, so ask for this many only if necessary. */
const ENTRIES_MAX = 5000;

const SAMPLED_LINES = 1000;

export interface LogLine {
  /** Unique within a result. */
  id: string;
  unixNano: bigint;
  /** The body, or else the exception or the event name. */
  text: string;
  /** Stream labels, structured metadata and parsed fields. */
  fields: Labels;
}

export interface LogPattern {
  pattern: string;
  level: string;
  count: number;
  trend: Series["values"];
}

interface Stream {
  stream: Labels;
  values: [unixNano: string, text: string, fields?: { structuredMetadata?: Labels; parsed?: Labels }][];
}

type Direction = "forward" | "backward";

function mergeStreams(streams: Stream[], direction: Direction): LogLine[] {
  const ordinals = new Map<string, number>();
  const lines = streams.flatMap(({ stream, values }) =>
    values.map(([time, text, own]) => {
      const ordinal = ordinals.get(time) ?? 0;
      ordinals.set(time, ordinal + 1);
      const fields = { ...stream, ...own?.structuredMetadata, ...own?.parsed };
      const shown = withoutAnsiColors(displayText(text, fields));
      return { id: `${time}-${ordinal}`, unixNano: BigInt(time), text: shown, fields };
    }),
  );
  return lines.sort((a, b) => Number(a.unixNano - b.unixNano) * (direction === "forward" ? 1 : -1));
}

function linesBetween(query: string, start: bigint, end: bigint, limit: number, direction: Direction) {
  const headers = { "X-Loki-Response-Encoding-Flags": "categorize-labels" };
  const params = { query, start, end, limit, direction };
  const request = get<{ data: { result: Stream[] } }>(`${API}/query_range`, params, headers);
  return map(request, ({ data }) => mergeStreams(data.result, direction));
}

export function searchLogs(query: string, range: TimeRange, limit: number, direction: Direction): Query<LogLine[]> {
  return linesBetween(query, toNanos(range.start), toNanos(range.end), limit, direction);
}

/** Finds the lines with a timestamp, and up to `count` lines within an hour on each side, the oldest first. */
export function surroundingLines(query: string, unixNano: bigint, count: number): Query<LogLine[]> {
  const ties = (limit: number) => linesBetween(query, unixNano, unixNano + 1n, limit, "forward");
  const parts = all(
    linesBetween(query, unixNano - toNanos(HOUR), unixNano, count, "backward"),
    orElse(ties(count), (lines) => lines.length < count, ties(ENTRIES_MAX)),
    linesBetween(query, unixNano + 1n, unixNano + toNanos(HOUR), count, "forward"),
  );
  return map(parts, ([earlier, equal, later]) => [...earlier.toReversed(), ...equal, ...later]);
}

export function logMetrics(query: string, grid: Grid): Query<Matrix> {
  return rangeQuery(query, grid, API);
}

/** Evaluates a metric query once. */
export function logValues(query: string, time: number): Query<InstantValue[]> {
  return instantQuery(query, time, API);
}

/** Counts lines by level, or by the most frequent values of `field`. */
export function logVolume(query: string, grid: Grid, field?: string): Query<Matrix> {
  const counts = countBy(query, field ?? "detected_level", INTERVAL);
  return recordSearch(logMetrics(field ? `topk(${CHARTED_VALUES_MAX}, ${counts})` : counts, grid), query);
}

/** Counts the most frequent values of a field over the whole range. The empty value stands for lines without it. */
export function topValues(query: string, field: string, { start, end }: TimeRange, limit: number): Query<NamedCount[]> {
  return map(logValues(`topk(${limit}, ${countBy(query, field, end - start)})`, end), (rows) =>
    rows
      .map(({ labels, value }) => ({ name: labels[field] ?? "", value: Number(value) }))
      .sort((a, b) => b.value - a.value),
  );
}

/** Lists the fields of the newest lines. A field with a parser is in the text of the lines. */
export function detectedFields(query: string, range: TimeRange): Query<{ name: string; parser?: string }[]> {
  type Body = { fields?: { label: string; parsers: string[] | null }[] };
  const request = get<Body>(`${API}/detected_fields`, { query, ...rangeParams(range), line_limit: SAMPLED_LINES });
  return map(request, ({ fields = [] }) => fields.map(({ label, parsers }) => ({ name: label, parser: parsers?.[0] })));
}

export function logPatterns(query: string, range: TimeRange): Query<LogPattern[]> {
  type Body = { data: { pattern: string; level: string; samples: [startSeconds: number, count: number][] }[] };
  const grid = bucketGrid(range, 30);
  return map(get<Body>(`${API}/patterns`, { query, ...rangeParams(range), step: grid.step / SECOND }), ({ data }) =>
    data.map(({ pattern, level, samples }) => ({
      pattern,
      level,
      count: sum(samples.map(([, count]) => count)),
      trend: align(
        grid,
        samples.map(([seconds, count]) => [seconds * SECOND + grid.step, count]),
      ),
    })),
  );
}

export interface TailMessage {
  /** The newest first. */
  lines: LogLine[];
  /** The number of further lines that have arrived. */
  skipped: number;
  /** Why an unknown number of lines may be missing. */
  incomplete?: string;
  position: string;
}

export interface TailListener {
  onMessage(message: TailMessage): void;
  onClose(reason: string): void;
}

/** The server sends a message every 20 s, unless its queries fail or are slow. */
const TAIL_SILENCE_MAX = 150 * SECOND;

/**
 * Follows a query, beginning with its newest `limit` lines, or after the message with a `position`. Returns a function
 * that stops it.
 */
export function tailLogs(query: string, limit: number, position: string, listener: TailListener): () => void {
  // Browsers cannot set headers on a WebSocket, and proxies log URLs, so credentials travel as subprotocols.
  const protocols = ["oteld.v1"];
  if (token.value) protocols.push(`oteld.token.${base64url(token.value)}`);
  if (tenant.value) protocols.push(`oteld.tenant.${base64url(tenant.value)}`);
  const origin = location.origin.replace(/^http/, "ws");
  const socket = new WebSocket(`${origin}${API}/tail${queryString({ query, limit, position })}`, protocols);
  const watch = () => window.setTimeout(() => fail("the server does not respond"), TAIL_SILENCE_MAX);
  let timer = watch();
  function stop() {
    clearTimeout(timer);
    socket.onclose = null;
    socket.close();
  }
  function fail(reason: string) {
    stop();
    listener.onClose(reason);
  }
  socket.onclose = (event) => fail(event.reason);
  socket.onmessage = (event) => {
    clearTimeout(timer);
    timer = watch();
    const body: { streams: Stream[]; dropped_entries?: { labels: Labels }[]; position?: string } = JSON.parse(
      event.data,
    );
    const { skipped = 0, incomplete } = body.dropped_entries?.[0]?.labels ?? {};
    const lines = mergeStreams(body.streams, "forward").reverse();
    listener.onMessage({ lines, skipped: Number(skipped), incomplete, position: body.position ?? "" });
  };
  return stop;
}
