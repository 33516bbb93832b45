// The contents of the alert form, and their conversion from charts and rules and back to a rule.
import type { Rule, RuleDefinition } from "../../api/rules";
import {
  buildExpression,
  commonRange,
  isRateOrCount,
  parseExpression,
  templateText,
  unselectSeries,
  withoutGroups,
  type Condition,
} from "../../model/alert";
import { shortenName } from "../../model/board";
import type { Labels } from "../../model/series";
import { durationLiteral, selectedService, type Source } from "../../model/source";
import { MINUTE, parseDuration, SECOND } from "../../model/time";
import { PER_SECOND } from "../../model/units";
import type { ChartSubject } from "../../state/dialog";

const WINDOW_DEFAULT = 5 * MINUTE;
const SUMMARY_PREFIX = "The value is ";

export interface Draft {
  name: string;
  source: Source;
  /** The query of the source, restricted to one series; empty for all. */
  seriesQuery: string;
  unit: string;
  operator: Condition["operator"];
  /** Applies only to an alert below a threshold. */
  isGapZero: boolean;
  /** In the unit of the query. Absent until the user enters one. */
  threshold?: number;
  /** The period that one evaluation aggregates. */
  window: number;
  /** The rule's `for`. */
  hold: number;
  labels: Labels;
  annotations: Labels;
}

export function draftFromChart(chart: ChartSubject): Draft {
  const { title, unit = "", query } = { ...chart, ...chart.source, ...chart.source.alert };
  const source = { language: chart.source.language, query };
  const service = selectedService(source.query);
  return {
    name: shortenName(service && !title.includes(service) ? `${title} of ${service}` : title),
    source,
    seriesQuery: "",
    unit,
    operator: ">",
    isGapZero: isRateOrCount(source),
    window: windowOf(source.query),
    hold: MINUTE,
    // An aggregation drops the service, by which an alert links to logs and traces.
    labels: { severity: "warning", ...(service && { service_name: templateText(service) }) },
    annotations: {},
  };
}

/** Returns nothing unless the form can express the rule. */
export function draftFromRule({ name, language, query, range, duration = 0, labels, annotations = {} }: Rule) {
  const parsed = parseExpression(language, query);
  if (!parsed) return undefined;
  const { operator, threshold } = parsed;
  const source = { language, query: unselectSeries({ language, query: parsed.query }) };
  const window = range ? range * SECOND : windowOf(source.query);
  const unit = annotations.unit ?? "";
  return {
    name,
    source,
    seriesQuery: source.query === parsed.query ? "" : parsed.query,
    unit,
    operator,
    threshold,
    isGapZero: operator === "<" ? Boolean(parsed.isGapZero) : isRateOrCount(source),
    window,
    hold: duration * SECOND,
    labels,
    annotations,
  } satisfies Draft;
}

function windowOf(query: string): number {
  const range = commonRange(query) ?? "";
  return parseDuration(range) ?? (Number(/^(\d+)ms$/.exec(range)?.[1]) || WINDOW_DEFAULT);
}

/** Returns the only possible treatment of gaps, or nothing if the user has a choice. */
export function fixedGapIsZero({ source, operator }: Draft): boolean | undefined {
  if (operator === ">") return false;
  if (source.language !== "traceql") return undefined;
  if (!isRateOrCount(source)) return false;
  return withoutGroups(source.query) === source.query ? true : undefined;
}

export function countsGapAsZero(draft: Draft): boolean {
  return fixedGapIsZero(draft) ?? draft.isGapZero;
}

/** `query` is that of the draft, with its window and selected series. */
export function toRule(draft: Draft, query: string, threshold: number): RuleDefinition {
  const { source, operator, unit, labels, annotations } = draft;
  const isGenerated = annotations.summary?.startsWith(SUMMARY_PREFIX) ?? true;
  return {
    language: source.language,
    expr: buildExpression({ ...source, query }, { operator, threshold, isGapZero: countsGapAsZero(draft) }),
    for: draft.hold > 0 ? durationLiteral(draft.hold) : undefined,
    range: source.language === "traceql" ? durationLiteral(draft.window) : undefined,
    labels,
    annotations: {
      ...annotations,
      ...(isGenerated && { summary: summaryTemplate(unit, { operator, threshold }) }),
      ...(unit && { unit }),
    },
  };
}

/** The functions of templates that format a value of a unit, each with four digits. */
const FORMATS = new Map(
  Object.entries({ seconds: "humanizeDuration", ratio: "humanizePercentage", bytes: "humanize1024" }),
);

/** Rounds the value and the threshold alike, and omits a value that would then look like the threshold. */
export function summaryTemplate(unit: string, { operator, threshold }: Condition): string {
  const base = unit.endsWith(PER_SECOND) ? unit.slice(0, -PER_SECOND.length) : unit;
  const format = FORMATS.get(base);
  const symbol = format ? (base === "bytes" ? "B" : "") : base && ` ${base.replaceAll("{", "")}`;
  // `humanize` would write 0.4 as 400m, and `printf` 10,000 as 1e+04.
  const plain = (number: string) =>
    `{{ if and (gt ${number} -1.0) (lt ${number} 1.0) }}{{ printf "%.4g" ${number} }}{{ else }}{{ humanize ${number} }}{{ end }}`;
  const text = (number: string) =>
    (format ? `{{ ${format} ${number} }}` : plain(number)) + symbol + unit.slice(base.length);
  const limit = threshold.toExponential();
  const [roundedValue, roundedLimit] = ["$value", limit].map((number) => `(${format ?? "humanize"} ${number})`);
  const value = `{{ if eq ${roundedValue} ${roundedLimit} }}just{{ else }}${text("$value")},{{ end }}`;
  return `${SUMMARY_PREFIX}${value} ${operator === ">" ? "above" : "below"} ${text(limit)}`;
}

export type Scale = [symbol: string, factor: number];

const SCALES = new Map<string, Scale[]>(
  Object.entries({
    seconds: [
      ["ms", 1e-3],
      ["s", 1],
    ],
    milliseconds: [
      ["ms", 1],
      ["s", 1e3],
    ],
    bytes: ["B", "KiB", "MiB", "GiB"].map((symbol, power): Scale => [symbol, 1024 ** power]),
    ratio: [["%", 0.01]],
    percent: [["%", 1]],
  }),
);

/** Returns the units in which the user can enter a threshold, the smallest first. */
export function scalesOf(unit: string): Scale[] {
  if (!unit.endsWith(PER_SECOND)) return SCALES.get(unit) ?? [[unit, 1]];
  return scalesOf(unit.slice(0, -PER_SECOND.length)).map(([symbol, factor]) => [symbol + PER_SECOND, factor]);
}
