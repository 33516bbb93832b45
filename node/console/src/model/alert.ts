// Builds the expression of an alert from a chart's query, and predicts when it would have fired.
import { rateGrid, timestamps, type Grid, type Labels, type Matrix } from "./series";
import { durationLiteral, replaceSyntax, withInterval, type Language, type Source } from "./source";
import { quote, STRING_LITERAL, withoutStrings } from "./syntax";
import { HOUR, MINUTE, type TimeRange } from "./time";
import { METRIC_STAGE } from "./traceql";

/** Of the rules that the console creates. */
export const EVALUATION_INTERVAL = MINUTE;
const PREVIEW_STEPS_MAX = 1440;
const PREVIEW_WINDOWS_MIN = 12;

export interface Condition {
  operator: ">" | "<";
  threshold: number;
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

export function buildExpression({ language, query }: Source, { operator, threshold }: Condition): string {
  const number = threshold.toLocaleString("en-US", { useGrouping: false, maximumSignificantDigits: 15 });
  // A line break ends a comment.
  const closed = /#|\/\//.test(withoutStrings(query).split("\n").at(-1) ?? "") ? `${query}\n` : query;
  // Hints would have to follow the comparison, and do not affect a rule.
  const operand = language === "traceql" ? closed.replace(/\s+with\s*\([^()"`]*\)\s*$/, "") : `(${closed})`;
  return `${operand} ${operator} ${number}`;
}

/** The inverse of `buildExpression`. Returns nothing for other expressions. */
export function parseExpression(language: Language, expression: string): (Condition & { query: string }) | undefined {
  const [, operand = "", operator, number] = /^(.*) ([<>]) (-?[\d.]+)$/s.exec(expression) ?? [];
  const query = language === "traceql" ? operand : /^\((.*)\)$/s.exec(operand)?.[1];
  return query && (operator === ">" || operator === "<") ? { query, operator, threshold: Number(number) } : undefined;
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

export function mergePeriods(periods: TimeRange[]): TimeRange[] {
  const merged: TimeRange[] = [];
  for (const { start, end } of periods.toSorted((a, b) => a.start - b.start)) {
    const last = merged.at(-1);
    if (last && start <= last.end) last.end = Math.max(last.end, end);
    else merged.push({ start, end });
  }
  return merged;
}

/** Suggests a threshold just outside the values so far. */
export function suggestThreshold({ series }: Matrix, operator: Condition["operator"]): number {
  const values = series.flatMap(({ values }) => values.filter((value) => value !== null));
  const extreme = values.reduce((a, b) => (operator === ">" ? Math.max(a, b) : Math.min(a, b)), values[0] ?? 0);
  return extreme + Math.abs(extreme) * (operator === ">" ? 0.2 : -0.2);
}
