// Saved views and boards: their format, its validation, and the changes to a board.
import { LANGUAGES, type Language } from "./source";
import { parseDuration } from "./time";

const PANELS_MAX = 50;
const NAME_BYTES_MAX = 100;
const DISPLAYS = ["lines", "bars", "list"] as const;

export interface BoardPanel {
  title: string;
  language: Language;
  /** May contain the variables of `source.ts`. */
  query: string;
  display: (typeof DISPLAYS)[number];
  unit?: string;
  /** The view from which the panel was pinned, relative to `/ui/`. */
  link?: string;
}

export interface Board {
  kind: "board";
  /** The time range with which the board opens. */
  range?: string;
  panels: BoardPanel[];
}

export interface View {
  kind: "view";
  /** Relative to `/ui/`. */
  link: string;
}

export const EMPTY_BOARD: Board = { kind: "board", panels: [] };

/** Returns the name without surrounding spaces, or fails if it cannot be the last segment of an API path. */
export function checkName(text: string): string {
  const name = text.trim();
  if (/^\.{0,2}$/.test(name)) throw new Error("Enter a name that has a letter or a digit.");
  if (byteLength(name) > NAME_BYTES_MAX) throw new Error(`Shorten the name to ${NAME_BYTES_MAX} bytes.`);
  return name;
}

/** Makes a text fit a name, by omitting its last words. */
export function shortenName(text: string): string {
  const fits = (name: string) => byteLength(name) <= NAME_BYTES_MAX;
  const whole = text.trim().replace(/\s+/g, " ");
  if (fits(whole)) return whole;
  const characters = [...whole].slice(0, NAME_BYTES_MAX);
  while (!fits(`${characters.join("")}…`)) characters.pop();
  return `${characters.join("").replace(/ \S*$/, " ")}…`;
}

function byteLength(text: string): number {
  return new TextEncoder().encode(text).length;
}

export function addPanel(board: Board, panel: BoardPanel): Board {
  if (board.panels.length >= PANELS_MAX)
    throw new Error(`A board has at most ${PANELS_MAX} panels. Remove one, or pin to another board.`);
  return { ...board, panels: [...board.panels, panel] };
}

/** A panel as the user saw it. Someone else may have moved it since. */
export interface PanelPosition {
  panel: BoardPanel;
  index: number;
}

function locate({ panels }: Board, { panel, index }: PanelPosition): number {
  const isSame = (other?: BoardPanel) => JSON.stringify(other) === JSON.stringify(panel);
  const found = isSame(panels[index]) ? index : panels.findIndex(isSame);
  if (found < 0) throw new Error(`Someone else has changed or removed the panel “${panel.title}”. Refresh the board.`);
  return found;
}

export function removePanel(board: Board, position: PanelPosition): Board {
  return { ...board, panels: board.panels.toSpliced(locate(board, position), 1) };
}

export function renamePanel(board: Board, position: PanelPosition, title: string): Board {
  return { ...board, panels: board.panels.with(locate(board, position), { ...position.panel, title }) };
}

export function movePanel(board: Board, position: PanelPosition, offset: number): Board {
  const index = locate(board, position);
  const others = board.panels.toSpliced(index, 1);
  return { ...board, panels: others.toSpliced(Math.max(0, index + offset), 0, position.panel) };
}

/** Parses an exported board. An error names the first invalid field. */
export function parseBoard(text: string): Board {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (error) {
    throw new Error(`The file is not JSON: ${(error as Error).message}`);
  }
  if (isObject(value) && ("schemaVersion" in value || "dashboard" in value))
    throw new Error("The file is a Grafana dashboard, which is not supported. Open it in Grafana.");

  const { kind, range, panels } = fields(value, "The board", ["kind", "range", "panels"]);
  oneOf(kind, "kind", ["board"]);
  if (range !== undefined && !parseDuration(String(range))) throw invalid("range", 'a duration such as "1h"', range);
  if (!Array.isArray(panels)) throw invalid("panels", "a list", panels);
  if (panels.length > PANELS_MAX) throw new Error(`panels has ${panels.length} entries; the limit is ${PANELS_MAX}.`);
  panels.forEach((panel, index) => checkPanel(panel, `panels[${index}]`));
  return value as Board;
}

function checkPanel(value: unknown, path: string) {
  const panel = fields(value, path, ["title", "language", "query", "display", "unit", "link"]);
  for (const name of ["title", "query", ...["unit", "link"].filter((optional) => optional in panel)]) {
    if (typeof panel[name] !== "string" || !panel[name]) throw invalid(`${path}.${name}`, "a text", panel[name]);
  }
  oneOf(panel.language, `${path}.language`, Object.keys(LANGUAGES));
  const displays = DISPLAYS.filter((display) => display !== "list" || panel.language !== "promql");
  oneOf(panel.display, `${path}.display`, displays);
  if (typeof panel.link === "string" && !/^([a-z][^:?]*)?(\?|$)/.test(panel.link))
    throw invalid(`${path}.link`, 'a console page such as "logs?text=failed"', panel.link);
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function fields(value: unknown, path: string, known: string[]): Record<string, unknown> {
  if (!isObject(value)) throw invalid(path, "an object", value);
  const unknown = Object.keys(value).find((name) => !known.includes(name));
  if (unknown !== undefined)
    throw new Error(`${path} has the unknown field "${unknown}". The fields are ${known.join(", ")}.`);
  return value;
}

function oneOf(value: unknown, path: string, allowed: string[]) {
  if (!allowed.includes(value as string)) throw invalid(path, allowed.map((text) => `"${text}"`).join(" or "), value);
}

function invalid(path: string, expected: string, value: unknown): Error {
  return new Error(`${path} must be ${expected}, but is ${JSON.stringify(value)?.slice(0, 60) ?? "missing"}.`);
}
