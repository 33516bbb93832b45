// Tests the ranking of attribute values.
import { expect, test } from "@playwright/test";
import { parseSides, rankDifferences } from "./comparison";

const count = (type: string, attribute: string, text: string, value: number) => ({
  labels: { __meta_type: type, [attribute]: text },
  value,
});

test("a value that the baseline does not list has an upper bound, unless the list is complete", () => {
  const { selection, baseline } = parseSides([
    count("selection", "span.user", "ann", 5),
    count("selection_total", "span.user", "nil", 5),
    count("selection", "span.zone", "b", 10),
    count("selection_total", "span.zone", "nil", 10),
    count("baseline", "span.user", "bob", 30),
    count("baseline_total", "span.user", "nil", 100),
    count("baseline", "span.zone", "a", 100),
    count("baseline_total", "span.zone", "nil", 100),
    { labels: { __meta_error: "__too_many_values__", "span.user": "nil" }, value: 0 },
  ]);
  expect(rankDifferences(selection, baseline)).toMatchObject([
    { value: "b", selection: { ratio: 1 }, baseline: { ratio: 0, isUpperBound: false } },
    { value: "ann", selection: { ratio: 0.5 }, baseline: { ratio: 0.3, isUpperBound: true } },
  ]);
});
