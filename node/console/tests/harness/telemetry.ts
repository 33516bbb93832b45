// Sends test data as OTLP/JSON.
import { MINUTE, SECOND, toNanos } from "../../src/model/time";
import type { Oteld } from "./oteld";

type Attributes = Record<string, string | bigint>;

interface Item {
  service?: string;
  /** The items of one request and service must have the same version. */
  version?: string;
  /** Milliseconds after the sender's origin. */
  at?: number;
  attributes?: Attributes;
  /** Further fields of the OTLP message. */
  otlp?: object;
}

export interface TestLog extends Item {
  text: string;
  level?: string;
  trace?: number;
  span?: number;
}

export interface TestSpan extends Item {
  id: number;
  parent?: number;
  name: string;
  duration: number;
  error?: string;
}

interface TestMetric {
  name: string;
  unit?: string;
  kind: "gauge" | "sum" | "histogram" | "exponentialHistogram";
  isMonotonic?: boolean;
  resource?: Attributes;
}

/** `value` returns the fields of the data point at some seconds after the origin. */
type TestSeries = [attributes: Attributes, value: (seconds: number) => object];

export const traceId = (id: number) => id.toString(16).padStart(32, "0");
export const spanId = (id: number) => id.toString(16).padStart(16, "0");

function keyValues(attributes: Attributes = {}) {
  return Object.entries(attributes).map(([key, value]) => ({
    key,
    value: typeof value === "string" ? { stringValue: value } : { intValue: `${value}` },
  }));
}

function byService<T extends Item>(items: T[], content: (items: T[]) => object) {
  return [...new Set(items.map(({ service }) => service))].map((service) => {
    const own = items.filter((item) => item.service === service);
    const version = own[0]?.version;
    const attributes = { "service.name": service ?? "web", ...(version && { "service.version": version }) };
    return { resource: { attributes: keyValues(attributes) }, ...content(own) };
  });
}

export class Sender {
  /** Ten seconds into a minute, about five minutes ago, so that nearby items share their chart interval. */
  readonly origin = (Math.floor(Date.now() / MINUTE) - 5) * MINUTE + 10 * SECOND;

  constructor(
    private readonly node: Oteld,
    private readonly headers: Record<string, string> = {},
  ) {}

  private time(at = 0): string {
    return `${toNanos(this.origin + at)}`;
  }

  /** By default, the records are a millisecond apart. */
  logs(logs: TestLog[]) {
    const record = ({ text, level = "INFO", at, trace, span, attributes, otlp }: TestLog) => ({
      timeUnixNano: this.time(at),
      severityText: level,
      body: { stringValue: text },
      traceId: trace && traceId(trace),
      spanId: span && spanId(span),
      attributes: keyValues(attributes),
      ...otlp,
    });
    const timed = logs.map((log, at) => ({ at, ...log }));
    const resourceLogs = byService(timed, (items) => ({ scopeLogs: [{ logRecords: items.map(record) }] }));
    return this.node.post("otlp", "/v1/logs", { resourceLogs }, this.headers);
  }

  liveLogs(...texts: string[]) {
    return this.logs(texts.map((text) => ({ text, at: Date.now() - this.origin })));
  }

  trace(trace: number, spans: TestSpan[]) {
    const span = ({ id, parent, name, at = 0, duration, error, attributes, otlp }: TestSpan) => ({
      traceId: traceId(trace),
      spanId: spanId(id),
      parentSpanId: parent && spanId(parent),
      name,
      kind: 2,
      startTimeUnixNano: this.time(at),
      endTimeUnixNano: this.time(at + duration),
      status: error && { code: 2, message: error },
      attributes: keyValues(attributes),
      ...otlp,
    });
    const resourceSpans = byService(spans, (items) => ({ scopeSpans: [{ spans: items.map(span) }] }));
    return this.node.post("otlp", "/v1/traces", { resourceSpans }, this.headers);
  }

  /** Sends a constant value per series, for every minute from the origin until several minutes from now. */
  gauge(name: string, series: (Item & { value: number })[]) {
    const points = ({ value, attributes }: Item & { value: number }) =>
      Array.from({ length: 10 }, (_, minute) => ({
        timeUnixNano: this.time(minute * MINUTE),
        asDouble: value,
        attributes: keyValues(attributes),
      }));
    const resourceMetrics = byService(series, (items) => ({
      scopeMetrics: [{ metrics: [{ name, gauge: { dataPoints: items.flatMap(points) } }] }],
    }));
    return this.node.post("otlp", "/v1/metrics", { resourceMetrics }, this.headers);
  }

  /** Sends a metric of any type at the same times as `gauge`. A sum or histogram starts at the origin. */
  metric(
    { name, unit, kind, isMonotonic = true, resource = { "service.name": "web" } }: TestMetric,
    ...series: TestSeries[]
  ) {
    const points = ([attributes, value]: TestSeries) =>
      Array.from({ length: 10 }, (_, minute) => ({
        startTimeUnixNano: this.time(),
        timeUnixNano: this.time(minute * MINUTE),
        attributes: keyValues(attributes),
        ...value(minute * 60),
      }));
    const metrics = [
      { name, unit, [kind]: { dataPoints: series.flatMap(points), aggregationTemporality: 2, isMonotonic } },
    ];
    const resourceMetrics = [{ resource: { attributes: keyValues(resource) }, scopeMetrics: [{ metrics }] }];
    return this.node.post("otlp", "/v1/metrics", { resourceMetrics }, this.headers);
  }
}

/** A failed request. `read cart` runs in parallel with `charge`, so it is not on the critical path. */
export const CHECKOUT: TestSpan[] = [
  { id: 1, name: "checkout", duration: 1000, error: "cannot charge" },
  { id: 2, parent: 1, service: "billing", name: "charge", at: 100, duration: 800, error: "cannot authorize" },
  { id: 3, parent: 2, service: "bank", name: "authorize", at: 250, duration: 500, error: "card declined" },
  {
    id: 4,
    parent: 1,
    service: "cart",
    name: "read cart",
    at: 200,
    duration: 50,
    attributes: { "cart.id": 9007199254740993n },
  },
];
