// The dialog that saves a view, pins a chart or creates an alert. The shell shows it, so that it outlives a chart that reloads.
import { signal } from "@preact/signals";
import type { Source } from "../model/source";

export interface ChartSubject {
  title: string;
  source: Source;
  bars: boolean;
  unit?: string;
}

export const dialog = signal<{ kind: "save" } | { kind: "pin" | "alert"; chart: ChartSubject } | undefined>(undefined);

export function closeDialog() {
  dialog.value = undefined;
}
