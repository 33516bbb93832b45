// Reads the result of TraceQL's `compare()`, and ranks the attribute values that distinguish its selection.
import type { Labels } from "./series";

export interface ValueCounts {
  /** The number of spans that have the attribute. */
  total: number;
  /** Only the most frequent values. */
  values: Map<string, number>;
}

/** The attributes of a set of spans, by their name with scope, such as `span.user.id`. */
export interface Distribution {
  spans: number;
  attributes: Map<string, ValueCounts>;
}

export interface Sides {
  selection: Distribution;
  baseline: Distribution;
}

/** A part of the spans of a side, from 0 to 1. */
export interface Share {
  ratio: number;
  /** Whether the value was too rare to be counted, so that its true ratio can be lower. */
  isUpperBound: boolean;
}

export interface Difference {
  attribute: string;
  value: string;
  selection: Share;
  baseline: Share;
}

export function parseSides(counts: { labels: Labels; value: number }[]): Sides {
  const sides: Sides = {
    selection: { spans: 0, attributes: new Map() },
    baseline: { spans: 0, attributes: new Map() },
  };
  for (const { labels, value: count } of counts) {
    const { __meta_type: type, ...field } = labels;
    const [attribute, value = ""] = Object.entries(field)[0] ?? [];
    if (!type || !attribute || count === 0) continue;
    const side = type.startsWith("selection") ? sides.selection : sides.baseline;
    const known = side.attributes.get(attribute) ?? { total: 0, values: new Map<string, number>() };
    side.attributes.set(attribute, known);
    if (type.endsWith("_total")) known.total = count;
    // The integer 500 and the string "500" are separate series.
    else known.values.set(value, (known.values.get(value) ?? 0) + count);
    // The greatest total counts all spans, because every span has a status.
    side.spans = Math.max(side.spans, known.total);
  }
  return sides;
}

/** Returns the number of spans whose value is not among the listed ones. */
export function unlistedCount({ total, values }: ValueCounts): number {
  return [...values.values()].reduce((rest, count) => rest - count, total);
}

function shareOf({ spans, attributes }: Distribution, attribute: string, value: string): Share {
  const counts = attributes.get(attribute);
  if (!counts) return { ratio: 0, isUpperBound: false };
  const listed = counts.values.get(value);
  // An unlisted value is no more frequent than any listed one.
  const count = listed ?? Math.min(unlistedCount(counts), ...counts.values.values());
  return { ratio: count / (spans || 1), isUpperBound: listed === undefined && count > 0 };
}

/** Returns by how much a value is more frequent in the selection. */
export function excess({ selection, baseline }: Difference): number {
  return selection.ratio - baseline.ratio;
}

/** Lists the values of the selection, the most distinctive first. */
export function rankDifferences(selection: Distribution, baseline: Distribution): Difference[] {
  const rows = [...selection.attributes].flatMap(([attribute, { values }]) =>
    [...values.keys()].map((value) => ({
      attribute,
      value,
      selection: shareOf(selection, attribute, value),
      baseline: shareOf(baseline, attribute, value),
    })),
  );
  return rows.sort((a, b) => excess(b) - excess(a));
}

/** Omits the scope, which few readers need. */
export function shortName(attribute: string): string {
  return attribute.replace(/^(span|resource)\./, "");
}
