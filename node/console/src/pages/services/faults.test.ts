// Tests which error groups count as one fault.
import { expect, test } from "@playwright/test";
import type { ErrorGroup } from "../../api/services";
import { findFaults } from "./faults";

function group(id: string, count: number, traces: string, type: string | null = null): ErrorGroup {
  const time = "2026-01-01T00:00:00Z";
  return {
    id,
    source: "span",
    service: id,
    exception_type: type,
    pattern: "",
    message: "",
    exception_message: null,
    root_cause: null,
    count,
    first_seen: time,
    last_seen: time,
    example_trace_ids: [...traces],
  };
}

const outline = (...groups: ErrorGroup[]) =>
  findFaults(groups).map(({ lead, related }) => [lead, ...related].map(({ id }) => id).join(" "));

test("an exception leads the failures of its callers", () => {
  const groups = [group("proxy", 20, "abcde", "502"), group("db", 10, "abcde", "Timeout"), group("other", 5, "xyz")];
  expect(outline(...groups)).toEqual(["db proxy", "other"]);
});

test("another exception, a much more frequent group and a group without traces remain visible", () => {
  const groups = [
    group("a", 3, "abc", "Timeout"),
    group("b", 2, "ab", "KeyError"),
    group("c", 99, "abc"),
    group("d", 1, ""),
  ];
  expect(outline(...groups)).toEqual(["c", "a", "b", "d"]);
});
