// Gives series their names and colours. The colours suit both themes.
import { pickLabels, seriesName, stack, varyingLabels, type Labels, type Series } from "./series";

export const BLUE = "#5b84ec";
export const RED = "#e5545b";
export const TEAL = "#25a995";
export const AMBER = "#dd9a26";
const PURPLE = "#a078e8";
const GREY = "#8b94a5";

/** Red is reserved for errors. */
const PALETTE = [BLUE, TEAL, PURPLE, "#d677bd", "#3aaedb", AMBER, "#7fae3c", "#b08560", GREY];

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
  color: string;
  values: Series["values"];
}

export function paletteColor(index: number): string {
  return PALETTE[index % PALETTE.length] ?? GREY;
}

export function levelColor(level: string): string {
  return LEVEL_COLORS.get(level) ?? GREY;
}

/** Names each series by the labels that distinguish it, or by the value alone if one label does. */
export function plotsByLabels(series: Series[]): Plot[] {
  const varying = varyingLabels(series.map(({ labels }) => labels));
  const name = (labels: Labels) => {
    if (varying.length === 0) return seriesName(labels);
    const own = pickLabels(labels, varying);
    return (varying.length === 1 && Object.values(own)[0]) || seriesName(own);
  };
  return series.map(({ labels, values }, index) => ({
    name: name(labels),
    color: paletteColor(index),
    values,
  }));
}

export function plotsByLevel(series: Series[]): Plot[] {
  const ascending = [...LEVEL_COLORS.keys()].reverse();
  return series
    .map(({ labels: { detected_level: name = "unknown" }, values }) => ({ name, color: levelColor(name), values }))
    .sort((a, b) => ascending.indexOf(b.name) - ascending.indexOf(a.name));
}

/** Counts spans without a status as successful. */
export function plotsByStatus(series: Series[]): Plot[] {
  const merge = (name: string, color: string, members: Series[] = []) => {
    const values = stack(members.map((member) => member.values)).at(-1);
    return values ? [{ name, color, values }] : [];
  };
  const failed = series.filter(({ labels }) => labels.status === "error");
  const others = series.filter(({ labels }) => labels.status !== "error");
  return [...merge("failed", RED, failed), ...merge("ok", BLUE, others)];
}
