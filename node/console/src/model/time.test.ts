// Tests time ranges and timestamps.
import { expect, test } from "@playwright/test";
import { DAY, encodeRange, HOUR, parseRange, parseUnixNano } from "./time";

test("a duration ends now, and does not reach before 1970", () => {
  expect(parseRange("6h", DAY)).toEqual({ start: 18 * HOUR, end: DAY });
  expect(parseRange("2d", DAY)).toEqual({ start: 0, end: DAY });
});

test("an encoded range covers the original", () => {
  expect(parseRange(encodeRange({ start: 1999, end: 2001 }), 0)).toEqual({ start: 1000, end: 3000 });
});

test("malformed, empty and reversed ranges are rejected", () => {
  for (const text of ["", "0m", "5x", "2026-01-01", "2026-01-01/2026-01-01", "2026-01-02/2026-01-01"]) {
    expect(parseRange(text, DAY), text).toBeUndefined();
  }
});

test("timestamps keep their nanoseconds", () => {
  expect(parseUnixNano("2026-01-01T00:00:00.123456789Z")).toBe(1767225600123456789n);
  expect(parseUnixNano("1970-01-01T00:00:01.5Z")).toBe(1_500_000_000n);
});
