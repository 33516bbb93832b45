// Tests the wording of the problems of senders.
import { expect, test } from "@playwright/test";
import { describeCount, splitSettings } from "./problems";

test("settings are at the odd indices of a remedy", () => {
  expect(splitSettings("`a=1` or `b: {c}`, not `d")).toEqual(["", "a=1", " or ", "b: {c}", ", not `d"]);
});

test("only the count of rejections is exact", () => {
  expect(describeCount({ problem: "rejected_data", count: 1 })).toBe("1 request");
  expect(describeCount({ problem: "clock_skew", count: 2000 })).toBe("at least 2,000 affected");
});
