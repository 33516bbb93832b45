// Writes results as CSV (RFC 4180).
import type { Plot } from "./plots";
import { timestamps, type Grid } from "./series";
import { rfc3339 } from "./time";

export type Cell = string | number | null | undefined;

/** The first row is the header. */
export function toCsv(rows: Cell[][]): string {
  return rows.map((row) => `${row.map(encodeCell).join(",")}\r\n`).join("");
}

function encodeCell(cell: Cell): string {
  const text = String(cell ?? "");
  // Anyone who can cause a log line chooses its text, and a spreadsheet would run it as a formula.
  const isFormula = /^\s*[=+\-@]/.test(text) && !Number.isFinite(Number(text));
  const inert = isFormula ? `'${text}` : text;
  // Spreadsheets also split at semicolons and tabs, depending on the locale.
  return /[",;\t\r\n]/.test(inert) ? `"${inert.replaceAll('"', '""')}"` : inert;
}

/** Returns a row for each timestamp, with a column for each plot. */
export function chartRows(grid: Grid, plots: Plot[]): Cell[][] {
  return [
    ["time", ...plots.map(({ name }) => name)],
    ...timestamps(grid).map((time, index) => [rfc3339(time), ...plots.map(({ values }) => values[index])]),
  ];
}

/** Appends a column for each field that any of the records has. */
export function recordRows(header: string[], records: { cells: Cell[]; fields: Record<string, string> }[]): Cell[][] {
  const names = [...new Set(records.flatMap(({ fields }) => Object.keys(fields)))].sort();
  return [
    [...header, ...names],
    ...records.map(({ cells, fields }) => [
      ...cells,
      ...names.map((name) => (Object.hasOwn(fields, name) ? fields[name] : undefined)),
    ]),
  ];
}
