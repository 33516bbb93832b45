// Builds the expression of an alert from a chart's query, and predicts when it would have fired.
import { countBy, isMetricQuery as isLogMetricQuery } from "./logql";
import { matcher } from "./promql";
import { rateGrid, sum, timestamps, type Grid, type Labels, type Matrix } from "./series";
import { durationLiteral, INTERVAL, replaceSyntax, withInterval, type Language, type Source } from "./source";
import { extensible, withMetricStage } from "./spansets";
import { quote, STRING_LITERAL, withoutStrings } from "./syntax";
import { HOUR, MINUTE, type TimeRange } from "./time";
import { isMetricQuery as isSpanMetricQuery, METRIC_STAGE } from "./traceql";

/** Of the rules that the console creates. */
export const EVALUATION_INTERVAL = MINUTE;
const PREVIEW_STEPS_MAX = 1440;
const PREVIEW_WINDOWS_MIN = 12;

export interface Condition {
  operator: ">" | "<";
  threshold: number;
  /**
   * Whether no data counts as 0. The condition then applies to the sum of all series: a rule cannot know which series
   * are missing, and an alert whose labels changed at the start of an outage would resolve.
   */
  isGapZero?: boolean;
}

const RANGE = /\[(?:\$__interval|\d+(?:ms|[smhd]))\]/;

/** Returns the range of all range selectors, such as `5m`, or nothing if there are none or they differ. */
export function commonRange(query: string): string | undefined {
  const ranges = new Set(withoutStrings(query).match(new RegExp(RANGE, "g")));
  return ranges.size === 1 ? [...ranges][0]?.slice(1, -1) : undefined;
}

/** Replaces the common range, or else only the variable. */
export function withRange(query: string, millis: number): string {
  if (!commonRange(query)) return withInterval(query, millis);
  return replaceSyntax(query, RANGE, () => `[${durationLiteral(millis)}]`);
}

/** The stage of a TraceQL query that counts spans, with its groups. */
const COUNT_STAGE = new RegExp(
  String.raw`\|\s*(?:rate|count_over_time)\s*\(\s*\)(?:\s*by\s*\((?:${STRING_LITERAL}|[^")])*\))?`,
);

/** Returns whether the query is a rate or a count, for which a missing series means that nothing happened. */
export function isRateOrCount({ language, query }: Source): boolean {
  const code = withoutStrings(language === "traceql" ? extensible(query) : query);
  if (language === "traceql") return COUNT_STAGE.test(code) && code.split(METRIC_STAGE).length === 2;
  const counts = /\b(i?rate|increase|count|(count|bytes)_over_time|bytes_rate)\s*(\(|by\b|without\b)/;
  return counts.test(code) && !/\/|quantile|histogram_(avg|fraction|std)/.test(code);
}

/** TraceQL cannot fill a gap, but its rates and counts are 0 without spans, unless they have groups. */
export function withoutGroups(query: string): string {
  return replaceSyntax(query, COUNT_STAGE, (stage) => stage.slice(0, stage.indexOf(")") + 1));
}

export function buildExpression({ language, query }: Source, { operator, threshold, isGapZero }: Condition): string {
  const number = threshold.toLocaleString("en-US", { useGrouping: false, maximumSignificantDigits: 15 });
  // A line break ends a comment.
  const closed = /#|\/\//.test(withoutStrings(query).split("\n").at(-1) ?? "") ? `${query}\n` : query;
  if (language !== "traceql") return `(${isGapZero ? `sum(${closed}) or vector(0)` : closed}) ${operator} ${number}`;
  // Hints would have to follow the comparison, and do not affect a rule.
  const operand = closed.replace(/\s+with\s*\([^()"`]*\)\s*$/, "");
  return `${isGapZero ? withoutGroups(operand) : operand} ${operator} ${number}`;
}

/** The inverse of `buildExpression`. Returns nothing for other expressions. */
export function parseExpression(language: Language, expression: string): (Condition & { query: string }) | undefined {
  const [, operand = "", operator, number] = /^(.*) ([<>]) (-?[\d.]+)$/s.exec(expression) ?? [];
  const query = language === "traceql" ? operand : /^\((.*)\)$/s.exec(operand)?.[1];
  if (!query || (operator !== ">" && operator !== "<")) return undefined;
  const summed = /^sum\((.*)\) or vector\(0\)$/s.exec(query)?.[1];
  const isGapZero = operator === "<" && summed !== undefined && isBalanced(summed);
  return { query: isGapZero ? summed : query, operator, threshold: Number(number), isGapZero };
}

/** Splits any expression that ends with a comparison of all of it with a number. */
export function splitThreshold(expression: string): { query: string; threshold: string } | undefined {
  const [, operand = "", threshold] = /^(.*?)(?:[<>]=?|[=!]=)\s*(-?[\d.]+(?:e[+-]?\d+)?)\s*$/s.exec(expression) ?? [];
  let outside = withoutStrings(operand);
  while (/\([^()]*\)/.test(outside)) outside = outside.replace(/\([^()]*\)/g, " ");
  if (!threshold || /\b(and|or|unless)\b|#/i.test(outside)) return undefined;
  const inner = /^\s*\((.*)\)\s*$/s.exec(operand)?.[1];
  return { query: (inner && isBalanced(inner) ? inner : operand).trim(), threshold };
}

/** Turns a search into the number of its matches. Other queries remain. */
export function countingSource(source: Source): Source {
  const { language, query } = source;
  if (language === "logql" && !isLogMetricQuery(query))
    return { language, query: countBy(query, "service_name", INTERVAL) };
  if (language === "traceql" && !isSpanMetricQuery(query))
    return { language, query: withMetricStage(query, "count_over_time()") };
  return source;
}

function isBalanced(query: string): boolean {
  let depth = 0;
  for (const character of withoutStrings(query)) {
    depth += Number(character === "(") - Number(character === ")");
    if (depth < 0) return false;
  }
  return depth === 0;
}

/** Returns the one series that a condition with `isGapZero` compares. */
export function totalOrZero({ grid, series }: Matrix): Matrix {
  const values = timestamps(grid).map((_, index) => sum(series.map(({ values }) => values[index] ?? 0)));
  return { grid, series: [{ labels: {}, values }] };
}

/** Returns the log or span search whose matches an expression aggregates; of several, the first. */
export function searchOf({ language, query }: Source): string | undefined {
  if (language === "promql") return undefined;
  // Blanks keep the positions, and hide the syntax within strings.
  const code = query.replace(new RegExp(STRING_LITERAL, "g"), (literal) => " ".repeat(literal.length));
  const start = language === "logql" ? code.indexOf("{") : 0;
  const end = code.search(language === "logql" ? /\|\s*(unwrap\b|drop __error__\s*\[)|\[/ : METRIC_STAGE);
  const part = code.slice(start, end);
  const isWhole = start >= 0 && end > start && part.split("(").length === part.split(")").length;
  return isWhole ? query.slice(start, end).trim() : undefined;
}

/** Restricts a query to the series with these labels, of which an empty one is absent. Not all labels permit that. */
export function selectSeries({ language, query }: Source, labels: Labels): string | undefined {
  const pairs = Object.entries(labels);
  if (pairs.some(([name]) => !/^[a-z][\w.:]*$/i.test(name))) return undefined;
  if (language === "traceql") return selectSpanSeries(query, labels);
  if (pairs.some(([name]) => /\W/.test(name))) return undefined;
  // Unlike a matcher, this works for labels that the query computes.
  const selected = pairs.reduce(
    (inner, [name, value]) => `label_replace(${inner}, "${name}", ${quote(value.split("$").join("$$"))}, "", "")`,
    "vector(1)",
  );
  return `(${query}\n) and on (${Object.keys(labels).join(", ")}) ${selected}`;
}

/** The inverse of `selectSeries`, which offers the usual quantiles again. Other queries remain. */
export function unselectSeries({ language, query }: Source): string {
  if (language !== "traceql")
    return /^\((.*)\n\) and on \([\w, ]*\) (?:label_replace\()+vector\(1\).*, "", ""\)$/s.exec(query)?.[1] ?? query;
  const filter = new RegExp(
    String.raw`\| \{ \(?([\w.:]+) = (?:${STRING_LITERAL}|[^"{}])*\} (?=\|[^{}]*\bby\s*\([^)]*\1)`,
  );
  const quantiles = (own: string) => [...new Set([0.5, 0.95, 0.99, Number(own)])].sort().join(", ");
  return replaceSyntax(query.replace(filter, ""), /quantile_over_time\s*\([^,]+, *[\d.]+(?=\))/, (call) =>
    call.replace(/[\d.]+$/, quantiles),
  );
}

function selectSpanSeries(query: string, { p: quantile, ...fields }: Labels): string | undefined {
  if (Object.values(fields).some((value) => value === "" || value === "nil")) return undefined;
  const conditions = Object.entries(fields).map(([field, value]) => {
    if (/^(span:)?(status|kind)$/.test(field)) return `${field} = ${value}`;
    // A label does not tell the type of its attribute.
    const isAmbiguous = field.includes(".") && /^(-?\d{1,18}(\.\d+)?|true|false)$/.test(value);
    return isAmbiguous ? `(${field} = ${value} || ${field} = "${value}")` : `${field} = ${quote(value)}`;
  });
  const filter = conditions.length > 0 ? `| { ${conditions.join(" && ")} } ` : "";
  const filtered = replaceSyntax(query, METRIC_STAGE, (stage) => filter + stage);
  const quantiles = /quantile_over_time\s*\([^,]+,[^)]*/;
  return quantile ? replaceSyntax(filtered, quantiles, (call) => `${call.split(",")[0]}, ${quantile}`) : filtered;
}

/** Covers at least an hour. TraceQL aggregates over the step, which therefore must be the rule's window. */
export function previewGrid(language: Language, { start, end }: TimeRange, window: number): Grid {
  const period = Math.max(end - start, HOUR, language === "traceql" ? PREVIEW_WINDOWS_MIN * window : 0);
  const step =
    language === "traceql"
      ? window
      : Math.max(EVALUATION_INTERVAL, rateGrid({ start: end - period, end }, PREVIEW_STEPS_MAX).step);
  const last = Math.floor(end / step) * step;
  return { start: last - (Math.min(Math.floor(period / step), PREVIEW_STEPS_MAX) - 1) * step, end: last, step };
}

/** Returns the periods in which each series would have fired. A value is assumed to hold until the next step. */
export function firingPeriods({ grid, series }: Matrix, { operator, threshold }: Condition, hold: number): TimeRange[] {
  const times = timestamps(grid);
  const holds = (value?: number | null) => value != null && (operator === ">" ? value > threshold : value < threshold);
  return series.flatMap(({ values }) => {
    const periods: TimeRange[] = [];
    let activeAt = grid.start;
    for (const [index, time] of times.entries()) {
      if (!holds(values[index])) {
        activeAt = time + grid.step;
      } else if (!holds(values[index + 1])) {
        const lastEvaluation = Math.min(time + grid.step - EVALUATION_INTERVAL, grid.end);
        if (activeAt + hold <= lastEvaluation) periods.push({ start: activeAt + hold, end: time + grid.step });
      }
    }
    return periods;
  });
}

/** Returns the selector of the alerts that have these labels. */
export function alertSelector({ alertname, ...labels }: Labels): string {
  const pairs = Object.entries(alertname ? { alertname, ...labels } : labels);
  return `{${pairs.map(([name, value]) => matcher(name, "=", value)).join(", ")}}`;
}

/** Escapes a text for a label or an annotation, which are templates. */
export function templateText(text: string): string {
  return text.replaceAll("{{", '{{ "{{" }}');
}

export function mergePeriods(periods: TimeRange[]): TimeRange[] {
  const merged: TimeRange[] = [];
  for (const { start, end } of periods.toSorted((a, b) => a.start - b.start)) {
    const last = merged.at(-1);
    if (last && start <= last.end) last.end = Math.max(last.end, end);
    else merged.push({ start, end });
  }
  return merged;
}

/** Returns the greatest or least value of all series at each step, without the steps that have none. */
export function extremes({ grid, series }: Matrix, operator: Condition["operator"]): number[] {
  return timestamps(grid).flatMap((_, index) => {
    const values = series.flatMap(({ values }) => values[index] ?? []);
    return values.length === 0 ? [] : values.reduce((a, b) => (operator === ">" ? Math.max(a, b) : Math.min(a, b)));
  });
}

export function quantileOf(values: number[], share: number): number {
  return values.toSorted((a, b) => a - b)[Math.round(share * (values.length - 1))] ?? 0;
}

/**
 * Suggests a threshold outside the usual values. If the latest value is unusual, the threshold lies halfway to it, so
 * that the alert catches the incident that the user is looking at.
 */
export function suggestThreshold(matrix: Matrix, operator: Condition["operator"]): number {
  const values = extremes(matrix, operator);
  const latest = values.at(-1) ?? 0;
  // Nothing is below 0 for a rate, so its idle periods cannot be the measure.
  const usual = operator === "<" && values.some(Boolean) ? values.filter(Boolean) : values;
  const low = quantileOf(usual, 0.25);
  const high = quantileOf(usual, 0.75);
  const shifted = (value: number, share: number) => value + Math.abs(value) * share;
  // The second test of each side finds an incident that fills up to three quarters of the period.
  if (operator === ">") {
    if (latest > shifted(high, 0.2)) return (high + latest) / 2;
    if (latest > shifted(low, 1)) return (low + latest) / 2;
    return shifted(quantileOf(usual, 1), 0.2);
  }
  if (latest < shifted(low, -0.2)) return (low + latest) / 2;
  if (latest < shifted(high, -0.5)) return (high + latest) / 2;
  return shifted(low, -0.5);
}
