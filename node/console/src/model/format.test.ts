// Tests the formatting of values.
import { expect, test } from "@playwright/test";
import {
  formatAge,
  formatBytes,
  formatDuration,
  formatNumber,
  formatPercent,
  formatRange,
  formatValue,
} from "./format";

test("units follow the magnitude", () => {
  expect([0, 0.25, 12.34, 1500, 90_000].map(formatDuration)).toEqual(["0 ms", "250 µs", "12.3 ms", "1.5 s", "1.5 min"]);
  expect([-500, 119_999, 120_000, 3e8].map(formatAge)).toEqual(["0 s", "119 s", "2 min", "3 d"]);
  expect([0, 1536, 2 ** 40].map(formatBytes)).toEqual(["0 B", "1.5 KiB", "1 TiB"]);
  expect([-12_345_678, 1e-7, 1e20].map(formatNumber)).toEqual(["-12.35M", "1.00e-7", "1.00e+20"]);
});

test("rare errors do not round to zero", () => {
  expect([0, 0.00001, 0.1234].map(formatPercent)).toEqual(["0%", "<0.1%", "12.3%"]);
});

test("attribute values of all types have a text", () => {
  expect(["a", true, null, 5n, { a: [5n] }].map(formatValue)).toEqual(["a", "true", "null", "5", '{"a":["5"]}']);
});

test("a range has both dates, unless it is within today", () => {
  const today = (hour: number) => new Date().setHours(hour, 0, 0, 0);
  expect(formatRange({ start: today(5), end: today(6) })).toBe("05:00:00 – 06:00:00");
  expect(formatRange({ start: new Date(2015, 0, 1).getTime(), end: today(6) })).toMatch(
    /^2015-01-01 00:00:00 – \d{4}-\d\d-\d\d 06:00:00$/,
  );
});
