// Gives series their names and colours. The colours suit both themes.
import { pickLabels, seriesName, stack, varyingLabels, type Series } from "./series";

export const BLUE = "#5b84ec";
export const RED = "#e5545b";
const AMBER = "#dd9a26";
const GREY = "#8b94a5";

/** Red is reserved for errors. */
const PALETTE = [BLUE, "#25a995", AMBER, "#a078e8", "#3aaedb", "#7fae3c", "#d677bd", "#b08560", GREY];

/** In stacking order: errors are at the baseline, which makes them easy to compare. */
const LEVEL_COLORS = new Map(
  Object.entries({ fatal: "#b83280", critical: "#b83280", error: RED, warn: AMBER, info: BLUE }),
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

/** Names each series by the labels that distinguish it. */
export function plotsByLabels(series: Series[]): Plot[] {
  const varying = varyingLabels(series.map(({ labels }) => labels));
  return series.map(({ labels, values }, index) => ({
    name: seriesName(series.length > 1 ? pickLabels(labels, varying) : labels),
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
