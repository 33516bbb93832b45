// Tests which attribute values explain an anomaly, and their wording.
import { expect, test } from "@playwright/test";
import type { Distribution } from "../../model/comparison";
import { describeTrait, findTraits } from "./traits";

function spans(count: number, attributes: Record<string, Record<string, number>>): Distribution {
  const counts = (values: Record<string, number>) => ({ total: count, values: new Map(Object.entries(values)) });
  return {
    spans: count,
    attributes: new Map(Object.entries(attributes).map(([name, values]) => [name, counts(values)])),
  };
}

const describe = (affected: Distribution, others: Distribution) => findTraits(affected, others).map(describeTrait);

test("the version comes first, and only every span counts as all", () => {
  const affected = spans(10_000, { "span.zone": { b: 10_000 }, "resource.service.version": { v2: 9999, v1: 1 } });
  const others = spans(100, { "span.zone": { a: 100 }, "resource.service.version": { v1: 100 } });
  expect(describe(affected, others)).toEqual(["99% on version v2", "all with zone = b"]);
});

test("failure codes, ids and values that all spans have explain nothing", () => {
  const values = (value: string) => ({
    statusMessage: { [value]: 50 },
    "span.error.type": { [value]: 50 },
    "span.http.response.status_code": { [value]: 50 },
    "span.request.id": { [value]: 50 },
    "resource.service.version": { v1: 50 },
  });
  expect(describe(spans(50, values("a")), spans(50, values("b")))).toEqual([]);
});

test("a few spans can share a common value by chance", () => {
  const others = spans(1000, { "span.zone": { a: 500, b: 500 } });
  expect(describe(spans(5, { "span.zone": { a: 5 } }), others)).toEqual([]);
  expect(describe(spans(20, { "span.zone": { a: 20 } }), others)).toEqual(["all with zone = a"]);
});
