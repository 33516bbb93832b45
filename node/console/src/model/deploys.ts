// Finds the deploys of a service in the counts of its versions over time.
import { sum, timestamps, type Matrix, type Series } from "./series";

export interface Deploy {
  version: string;
  /** The start of the first interval with the version. */
  time: number;
  /** Whether the version ran before. */
  isRollback: boolean;
}

/** Returns the value of a series' only label. It is empty for telemetry without a version, which TraceQL calls `nil`. */
export function versionOf({ labels }: Pick<Series, "labels">): string {
  const [version = ""] = Object.values(labels);
  return version === "nil" ? "" : version;
}

/**
 * Returns the times at which a version appeared after others, the earliest first.
 *
 * Versions that run side by side are absent from some intervals by chance. An absence therefore counts only if the
 * other versions had a count of `evidenceMin` meanwhile, or if the new version replaces them at once.
 */
export function findDeploys({ grid, series }: Matrix, evidenceMin: number): Deploy[] {
  const times = timestamps(grid);
  const totals = times.map((_, index) => sum(series.map(({ values }) => values[index] ?? 0)));
  const deploys: Deploy[] = [];
  for (const one of series.filter(versionOf)) {
    const own = times.map((_, index) => one.values[index] ?? 0);
    const others = totals.map((total, index) => total - (own[index] ?? 0));
    let isRollback = false;
    let missed = 0;
    for (const [index, time] of times.entries()) {
      if (!own[index]) {
        missed += others[index] ?? 0;
        continue;
      }
      const isDeploy = isRollback
        ? missed >= evidenceMin && takesOver(own.slice(index), others.slice(index), missed, evidenceMin / 2)
        : missed >= evidenceMin || (missed > 0 && sum(others.slice(index + 1)) === 0);
      if (isDeploy) deploys.push({ version: versionOf(one), time: time - grid.step, isRollback });
      isRollback = true;
      missed = 0;
    }
  }
  return deploys.sort((a, b) => a.time - b.time);
}

/** Tests whether a version gains the majority before the others count `othersMax`. A rarely used canary does not. */
function takesOver(own: number[], others: number[], othersMax: number, ownMin: number): boolean {
  let ownTotal = 0;
  let othersTotal = 0;
  for (const [index, count] of own.entries()) {
    ownTotal += count;
    othersTotal += others[index] ?? 0;
    if (ownTotal >= ownMin && ownTotal > othersTotal) return true;
    if (othersTotal > othersMax) break;
  }
  return false;
}
