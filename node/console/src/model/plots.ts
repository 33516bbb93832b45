// Gives series their names and colours. The colours suit both themes.
import { ColorAssignment } from "./colors";
import { standardLevel } from "./errors";
import { greatestFirst, pickLabels, seriesName, varyingLabels, type Labels, type Series } from "./series";

export const BLUE = "#5b84ec";
export const RED = "#e5545b";
export const TEAL = "#25a995";
export const AMBER = "#dd9a26";
const PURPLE = "#a078e8";
const GREY = "#8b94a5";

/** Red is reserved for errors. */
const PALETTE = [BLUE, TEAL, PURPLE, "#d677bd", "#3aaedb", AMBER, "#7fae3c", "#b08560", GREY];

/** Lasts until the browser loads the page again. */
export const labelColors = new ColorAssignment(PALETTE);

/** In stacking order: errors are at the baseline, which makes them easy to compare. */
const LEVEL_COLORS = new Map(
  Object.entries({
    fatal: "#b83280",
    critical: "#b83280",
    error: RED,
    warn: AMBER,
    info: BLUE,
    debug: TEAL,
    trace: PURPLE,
  }),
);

export interface Plot {
  name: string;
  /** All labels of the series, if its name omits some. */
  fullName?: string;
  color: string;
  values: Series["values"];
  intervals?: Series["intervals"];
}

export function paletteColor(index: number): string {
  return PALETTE[index % PALETTE.length] ?? GREY;
}

export function levelColor(level: string): string {
  return LEVEL_COLORS.get(standardLevel(level)) ?? GREY;
}

export function plotsByLabels(series: Series[]): Plot[] {
  const sets = series.map(({ labels }) => labels);
  const names = shortNames(sets);
  const label = namingLabels(sets).join();
  const colors = label === "__name__" ? names.map((_, index) => paletteColor(index)) : labelColors.colors(label, names);
  return series.map(({ labels, values, intervals }, index) => ({
    name: names[index] ?? "",
    fullName: seriesName(labels),
    color: colors[index] ?? GREY,
    values,
    intervals,
  }));
}

/** Returns the labels that distinguish the sets, or else those that describe them. */
function namingLabels(sets: Labels[]): string[] {
  const varying = varyingLabels(sets);
  // `job` usually repeats `service_name`, and `service_instance_id` repeats `instance`.
  const distinct = varying.filter(
    (name, index) => !varying.slice(0, index).some((other) => sets.every((labels) => labels[other] === labels[name])),
  );
  const [first = {}] = sets;
  return distinct.length > 0 ? distinct : first.__name__ ? ["__name__"] : Object.keys(first);
}

/** Names each label set by the labels that distinguish it, or by the value alone if one label does. */
export function shortNames(sets: Labels[]): string[] {
  const shown = namingLabels(sets);
  return sets.map((labels) => {
    if (shown.length === 0) return "value";
    // TraceQL puts the quantile into this label.
    if (shown.join() === "p" && /^0\.\d+$/.test(labels.p ?? ""))
      return `p${Number((Number(labels.p) * 100).toFixed(6))}`;
    const { __name__: metric, ...own } = pickLabels(labels, shown);
    const pairs = Object.entries(own).map(([name, value]) => (shown.length > 1 ? `${name}=${value}` : value));
    return [metric, ...pairs].filter(Boolean).join(", ") || "(none)";
  });
}

export function plotsByLevel(series: Series[]): Plot[] {
  const ascending = [...LEVEL_COLORS.keys()].reverse();
  return series
    .map(({ labels: { detected_level: name = "unknown" }, values }) => ({ name, color: levelColor(name), values }))
    .sort((a, b) => ascending.indexOf(b.name) - ascending.indexOf(a.name));
}

export function plotsByStatus(series: Series[]): Plot[] {
  return Object.entries({ error: RED, unset: BLUE, ok: TEAL }).flatMap(([name, color]) =>
    series
      .filter(({ labels }) => labels.status === name)
      .map(({ values, intervals }) => ({ name, color, values, intervals })),
  );
}

/** Tests whether a result is at most one series, without labels. TraceQL names such a series after its function. */
export function isUnlabelled(series: Pick<Series, "labels">[]): boolean {
  return series.length <= 1 && series.every(({ labels }) => Object.keys(labels).every((name) => name === "__name__"));
}

/** Gives counts by level or by status their fixed colours, and puts the most frequent value of another field first. */
export function plotsOfCounts(series: Series[]): Plot[] {
  const isOnlyBy = (name: string) => series.every(({ labels }) => Object.keys(labels).join() === name);
  if (isOnlyBy("detected_level")) return plotsByLevel(series);
  // Logs and metrics can have a label `status` with other values.
  const byStatus = isOnlyBy("status") ? plotsByStatus(series) : [];
  if (byStatus.length === series.length) return byStatus;
  return plotsByLabels(greatestFirst(series));
}
