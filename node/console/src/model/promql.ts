// Builds PromQL selectors, and infers the unit of a query.
import { escapeRegex, quote, withoutStrings } from "./syntax";
import { metricUnit, rateUnit } from "./units";

const CLASSIC_NAME = /^[a-z_]\w*$/i;

export interface Filter {
  label: string;
  operator: "=" | "!=";
  value: string;
}

export function labelName(label: string): string {
  return CLASSIC_NAME.test(label) ? label : quote(label);
}

export function matcher(label: string, operator: "=" | "!=" | "=~", value: string): string {
  return labelName(label) + operator + quote(value);
}

export function metricSelector(name: string, matchers: string[] = []): string {
  if (!CLASSIC_NAME.test(name.replace(/(?!^):/g, "_"))) return `{${[quote(name), ...matchers].join(", ")}}`;
  return matchers.length > 0 ? `${name}{${matchers.join(", ")}}` : name;
}

/** Selects the series that have a label. */
export function labelSelector(label: string): string {
  return `{${matcher(label, "!=", "")}}`;
}

/** Selects the series with a pair such as `job=shop`. */
export function pairSelector(pair: string): string {
  const [label = "", ...value] = pair.split("=");
  return `{${matcher(label, "=", value.join("="))}}`;
}

export function encodeFilter({ label, operator, value }: Filter): string {
  return label + operator + value;
}

/** Skips the texts that are not filters. */
export function parseFilters(texts: string[]): Filter[] {
  return texts.flatMap((text) => {
    const [, label, operator, value = ""] = /^([^!=]+)(!?=)(.*)$/s.exec(text) ?? [];
    return label ? [{ label, operator: operator as Filter["operator"], value }] : [];
  });
}

/** A label that has several `=` filters matches any of their values. */
export function filterMatchers(filters: Filter[]): string[] {
  const matchers = filters.map(({ label, operator, value }) => {
    const choices = filters.filter((other) => other.label === label && other.operator === "=");
    if (operator === "!=" || choices.length === 1) return matcher(label, operator, value);
    return matcher(label, "=~", choices.map((choice) => escapeRegex(choice.value)).join("|"));
  });
  return [...new Set(matchers)];
}

export function serviceFilters(service: string): Filter[] {
  return service ? [{ label: "service_name", operator: "=", value: service }] : [];
}

/** The functions and keywords whose result has the unit of their input. */
const KEEPS_UNIT =
  /^((sum|avg|min|max|quantile|stddev|last)(_over_time)?|topk|bottomk|increase|i?delta|abs|sort(_desc)?|label_(replace|join)|or|offset|anchored)$/;

/** Infers the unit of a query from the names of its metrics. It is empty if the query may change the unit. */
export function queryUnit(query: string): string {
  const bare = withoutStrings(query).replace(/\{[^}]*\}|\[[^\]]*\]|\b(by|without)\s*\([^)]*\)/g, " ");
  if (/[-+*/%^#]|\b(bool|and|unless)\b/.test(bare)) return "";
  const words = [...bare.matchAll(/(?<![\w.])([a-z_][\w:]*)\s*(\(?)/gi)].filter(
    ([, word = ""]) => !KEEPS_UNIT.test(word),
  );
  const functions = new Set(words.flatMap(([, word, bracket]) => (bracket ? [word] : [])));
  const isRate = ["rate", "irate", "deriv"].filter((name) => functions.delete(name)).length > 0;
  const isQuantile = ["histogram_quantile", "histogram_avg"].filter((name) => functions.delete(name)).length > 0;
  const isCount = functions.delete("histogram_count");
  const units = new Set(
    words.flatMap(([, name = "", bracket]) =>
      bracket ? [] : [metricUnit(name.replace(isQuantile ? /_bucket$/ : /_sum$/, ""))],
    ),
  );
  if (functions.size > 0 || units.size !== 1) return "";
  const [unit = ""] = isCount ? [] : units;
  return isRate && !isQuantile ? rateUnit(unit) : unit;
}
