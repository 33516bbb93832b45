// Saved views and boards: their format, its validation, and the changes to a board.
import { LANGUAGES, usesService, type Language } from "./source";
import { parseDuration } from "./time";

const PANELS_MAX = 50;
const NAME_BYTES_MAX = 100;
const DISPLAYS = ["lines", "bars", "number", "list"] as const;
const WIDTHS = ["narrow", "full"] as const;

export interface BoardPanel {
  title: string;
  language: Language;
  /** May contain the variables of `source.ts`. */
  query: string;
  display: (typeof DISPLAYS)[number];
  unit?: string;
  /** Absent for a medium width. */
  width?: (typeof WIDTHS)[number];
  /** The name of a series without labels. */
  legend?: string;
  /** The colour of a series without labels, as `#rrggbb`. */
  color?: string;
  /** The view from which the panel was pinned, relative to `/ui/`. */
  link?: string;
}

export interface Board {
  kind: "board";
  /** The time range with which the board opens. */
  range?: string;
  /** The service with which the board opens. Absent for all services. */
  service?: string;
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

export function hasServiceVariable({ panels }: Board): boolean {
  return panels.some(({ query }) => usesService(query));
}

/** If `panel` is the first that follows the board's service, the board opens with `service` from now on. */
export function addPanel(board: Board, panel: BoardPanel, service?: string): Board {
  if (board.panels.length >= PANELS_MAX)
    throw new Error(`A board has at most ${PANELS_MAX} panels. Remove one, or pin to another board.`);
  const isFirst = usesService(panel.query) && !hasServiceVariable(board);
  return { ...board, ...(isFirst && { service }), panels: [...board.panels, panel] };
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

export function replacePanel(board: Board, position: PanelPosition, panel: BoardPanel): Board {
  return { ...board, panels: board.panels.with(locate(board, position), panel) };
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
    throw new Error(
      "The file is a Grafana dashboard, which is not supported. Open it in Grafana with oteld as its data source, " +
        "or paste its queries into a board with Edit panels and Add a panel.",
    );

  const { kind, range, service, panels } = fields(value, "The board", ["kind", "range", "service", "panels"]);
  oneOf(kind, "kind", ["board"]);
  if (range !== undefined && !parseDuration(String(range))) throw invalid("range", 'a duration such as "1h"', range);
  if (service !== undefined && typeof service !== "string") throw invalid("service", "a text", service);
  if (!Array.isArray(panels)) throw invalid("panels", "a list", panels);
  if (panels.length > PANELS_MAX) throw new Error(`panels has ${panels.length} entries; the limit is ${PANELS_MAX}.`);
  panels.forEach((panel, index) => checkPanel(panel, `panels[${index}]`));
  return value as Board;
}

function checkPanel(value: unknown, path: string) {
  const optional = ["unit", "width", "legend", "color", "link"];
  const panel = fields(value, path, ["title", "language", "query", "display", ...optional]);
  for (const name of ["title", "query", ...optional.filter((name) => name in panel)]) {
    if (typeof panel[name] !== "string" || !panel[name]) throw invalid(`${path}.${name}`, "a text", panel[name]);
  }
  oneOf(panel.language, `${path}.language`, Object.keys(LANGUAGES));
  oneOf(panel.display, `${path}.display`, displaysOf(panel.language as Language));
  if ("width" in panel) oneOf(panel.width, `${path}.width`, [...WIDTHS]);
  if (typeof panel.color === "string" && !isColor(panel.color))
    throw invalid(`${path}.color`, 'a colour such as "#e5545b"', panel.color);
  if (typeof panel.link === "string" && !/^([a-z][^:?]*)?(\?|$)/.test(panel.link))
    throw invalid(`${path}.link`, 'a console page such as "logs?text=failed"', panel.link);
}

export function displaysOf(language: Language): BoardPanel["display"][] {
  return DISPLAYS.filter((display) => display !== "list" || language !== "promql");
}

export function isColor(text: string): boolean {
  return /^#[0-9a-f]{6}$/i.test(text);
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
