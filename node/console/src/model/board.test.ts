// The validation and the changes of boards.
import { expect, test } from "@playwright/test";
import {
  addPanel,
  checkName,
  movePanel,
  parseBoard,
  removePanel,
  replacePanel,
  type Board,
  type BoardPanel,
  shortenName,
} from "./board";

const panel = (title: string): BoardPanel => ({ title, language: "promql", query: "up", display: "lines" });
const board = (...titles: string[]): Board => ({ kind: "board", panels: titles.map(panel) });

test("a change finds its panel after someone else has added one before it", () => {
  const seen = { panel: panel("b"), index: 1 };
  const fresh = board("new", "a", "b");
  expect(removePanel(fresh, seen)).toEqual(board("new", "a"));
  expect(replacePanel(fresh, seen, panel("c"))).toEqual(board("new", "a", "c"));
  expect(movePanel(fresh, seen, -1)).toEqual(board("new", "b", "a"));
  expect(movePanel(board("b", "a"), seen, -1)).toEqual(board("b", "a"));
  expect(() => removePanel(board("a", "renamed"), seen)).toThrow("Someone else has changed");
});

test("only the first panel that follows the service sets it", () => {
  const following = { ...panel("rate"), query: 'up{service="$service"}' };
  expect(addPanel(board(), panel("a"), "cart").service).toBeUndefined();
  const first = addPanel(board("a"), following, "cart");
  expect(first.service).toBe("cart");
  expect(addPanel(first, following, "bank").service).toBe("cart");
  expect(addPanel(addPanel(board(), following), following, "bank").service).toBeUndefined();
});

test("an import names the invalid field", () => {
  const withPanel = (change: object) => JSON.stringify({ kind: "board", panels: [{ ...panel("a"), ...change }] });
  expect(parseBoard(withPanel({ link: "logs?text=a:b" })).panels).toHaveLength(1);
  const cases = {
    "{": "not JSON",
    "[]": "The board must be an object",
    '{"schemaVersion": 39, "panels": []}': "Grafana",
    '{"kind": "board"}': "panels must be a list, but is missing",
    '{"kind": "board", "range": "soon", "panels": []}': "range must be a duration",
    [withPanel({ colour: "red" })]: 'panels[0] has the unknown field "colour"',
    [withPanel({ query: 5 })]: "panels[0].query must be a text, but is 5",
    [withPanel({ language: "sql" })]: 'panels[0].language must be "promql" or',
    [withPanel({ display: "list" })]: 'panels[0].display must be "lines" or "bars" or "number", but',
    [withPanel({ width: "wide" })]: 'panels[0].width must be "narrow" or "full"',
    [withPanel({ color: "url(x)" })]: "panels[0].color must be a colour",
    [withPanel({ link: "javascript:alert(1)" })]: "panels[0].link",
    [withPanel({ link: "//example.org" })]: "panels[0].link",
  };
  for (const [text, message] of Object.entries(cases)) expect(() => parseBoard(text), text).toThrow(message);
});

test("a name cannot be a relative path segment", () => {
  expect(checkName(" a/b ")).toBe("a/b");
  for (const name of [" ", ".", "..", "é".repeat(51)]) expect(() => checkName(name)).toThrow();
});

test("a long name loses whole words, and stays within its bytes", () => {
  expect(shortenName("a\n  b")).toBe("a b");
  expect(shortenName(`${"x".repeat(90)} http_route_name`)).toBe(`${"x".repeat(90)} …`);
  expect(shortenName("語".repeat(40))).toBe(`${"語".repeat(32)}…`);
});
