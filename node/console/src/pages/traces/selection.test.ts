// Tests the URL form of a selection.
import { expect, test } from "@playwright/test";
import { encodeSelection, parseSelection, selectionCondition } from "./selection";

test("a selection survives the URL, and malformed text selects nothing", () => {
  for (const selection of [{ isFailed: true }, { above: 0.131072 }, { upTo: 0, time: { start: 1000, end: 2000 } }])
    expect(parseSelection(encodeSelection(selection))).toEqual(selection);
  for (const text of ["", "..", "1..2} | rate()", "1..2@a/b"]) expect(parseSelection(text)).toBeUndefined();
  expect(selectionCondition({ above: 0.131072, upTo: 1 })).toBe("duration > 131072ns && duration <= 1000000ns");
});
