// The contents of the alert form, and their conversion from charts and rules and back to a rule.
import type { Rule, RuleDefinition } from "../../api/rules";
import {
  buildExpression,
  commonRange,
  isRateOrCount,
  parseExpression,
  templateText,
  withoutGroups,
  type Condition,
} from "../../model/alert";
import { shortenName } from "../../model/board";
import type { Labels } from "../../model/series";
import { durationLiteral, selectedService, type Source } from "../../model/source";
import { MINUTE, parseDuration, SECOND } from "../../model/time";
import { formatUnit, PER_SECOND } from "../../model/units";
import type { ChartSubject } from "../../state/dialog";

const WINDOW_DEFAULT = 5 * MINUTE;
const SUMMARY_PREFIX = "The value is ";

export interface Draft {
  name: string;
  source: Source;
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
  const source = { language, query: parsed.query };
  const window = range ? range * SECOND : windowOf(source.query);
  const unit = annotations.unit ?? "";
  return {
    name,
    source,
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
  const limit = `${operator === ">" ? "above" : "below"} ${formatUnit(threshold, unit)}`.replaceAll("{", "");
  const isGenerated = annotations.summary?.startsWith(SUMMARY_PREFIX) ?? true;
  return {
    language: source.language,
    expr: buildExpression({ ...source, query }, { operator, threshold, isGapZero: countsGapAsZero(draft) }),
    for: draft.hold > 0 ? durationLiteral(draft.hold) : undefined,
    range: source.language === "traceql" ? durationLiteral(draft.window) : undefined,
    labels,
    annotations: {
      ...annotations,
      ...(isGenerated && { summary: `${SUMMARY_PREFIX}${valueTemplate(unit)}, ${limit}` }),
      ...(unit && { unit }),
    },
  };
}

export function valueTemplate(unit: string): string {
  if (unit.endsWith(PER_SECOND)) return valueTemplate(unit.slice(0, -PER_SECOND.length)) + PER_SECOND;
  if (unit === "seconds") return "{{ humanizeDuration $value }}";
  if (unit === "ratio") return "{{ humanizePercentage $value }}";
  if (unit === "bytes") return "{{ humanize1024 $value }}B";
  return `{{ if lt $value 1000.0 }}{{ printf "%.3g" $value }}{{ else }}{{ humanize $value }}{{ end }} ${unit.replaceAll("{", "")}`.trimEnd();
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
