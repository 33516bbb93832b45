// Ranks the attribute values that distinguish the selection of TraceQL's `compare()` from its baseline.
import type { Labels } from "../../model/series";

/** The shares are of all spans of a side, from 0 to 1. */
export interface Difference {
  attribute: string;
  value: string;
  selection: number;
  baseline: number;
}

export function rankDifferences(counts: { labels: Labels; value: number }[]) {
  // A total counts only the spans with its attribute. The greatest counts all, because every span has a status.
  const total = (type: string) =>
    counts.reduce((greatest, { labels, value }) => Math.max(greatest, labels.__meta_type === type ? value : 0), 0);
  const totals = { selection: total("selection_total"), baseline: total("baseline_total") };

  const rows = new Map<string, Difference>();
  for (const { labels, value: count } of counts) {
    const { __meta_type: side, ...field } = labels;
    if (side !== "selection" && side !== "baseline") continue;
    const [attribute = "", value = ""] = Object.entries(field)[0] ?? [];
    const key = JSON.stringify(field);
    const row = rows.get(key) ?? { attribute, value, selection: 0, baseline: 0 };
    row[side] += count / totals[side];
    rows.set(key, row);
  }
  const excess = ({ selection, baseline }: Difference) => selection - baseline;
  return { totals, rows: [...rows.values()].sort((a, b) => excess(b) - excess(a)) };
}
