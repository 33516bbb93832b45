// The dialog that saves a view, pins a chart or creates an alert. The shell shows it, so that it outlives a chart that reloads.
import { signal } from "@preact/signals";
import type { Plot } from "../model/plots";
import type { Source } from "../model/source";

export interface ChartSubject {
  title: string;
  source: Source;
  bars: boolean;
  unit?: string;
  /** The name and colour of a series without labels, if the page has chosen them. */
  plot?: Pick<Plot, "name" | "color">;
}

export const dialog = signal<{ kind: "save" } | { kind: "pin" | "alert"; chart: ChartSubject } | undefined>(undefined);

export function openAlertDialog(title: string, source: Source, unit?: string) {
  dialog.value = { kind: "alert", chart: { title, source, unit, bars: false } };
}

export function closeDialog() {
  dialog.value = undefined;
}
