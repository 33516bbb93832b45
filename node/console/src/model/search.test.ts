// Tests that the parts of a search restrict every selection of a query.
import { expect, test } from "@playwright/test";
import { assembleSearch, EMPTY_SEARCH, splitQuery, type Signal } from "./search";

/** Imitates the server, which appends the term `T` to each base. */
function withTerm(signal: Signal, q: string): string {
  const terms = splitQuery(signal, q).bases.map((base) => {
    const query = `${base} | T`;
    return { query, conditions: [base, query].map((each) => ({ text: "T", query: each })) };
  });
  const { query, conditions } = assembleSearch(signal, { ...EMPTY_SEARCH, text: "T", q }, terms);
  expect(conditions.map((condition) => condition.query)).toEqual([q, query]);
  return query.replace(/ +/g, " ");
}

test("terms follow all stages of each log query in a metric query", () => {
  const cases = {
    '{a="b"} | json': '{a="b"} | json | T',
    'sum by (c, d) (rate({a="b"}[1m])) != 0': 'sum by (c, d) (rate({a="b"} | T [1m])) != 0',
    'rate({a="b"} |= "({[" [1m]) / rate({c=`)`}[1m])': 'rate({a="b"} |= "({[" | T [1m]) / rate({c=`)`} | T [1m])',
    'rate({a="b"}[1m] offset 1h | json | (c="d" or e="f"))':
      'rate({a="b"} | json | (c="d" or e="f") | T [1m] offset 1h)',
    'topk(3, rate(({a="b"} | json) != "c" [1m]))': 'topk(3, rate({a="b"} | json != "c" | T [1m]))',
    'quantile_over_time(0.9, {a="b"} | unwrap bytes(c) | __error__="" [1m]) by (d)':
      'quantile_over_time(0.9, {a="b"} | T | unwrap bytes(c) | __error__="" [1m]) by (d)',
    'rate({a="#"} # rate({c="d"}\n[1m])': 'rate({a="#"} | T [1m])',
  };
  for (const [query, expected] of Object.entries(cases)) expect(withTerm("logs", query)).toBe(expected);
});

test("terms precede each function of a TraceQL metric query", () => {
  const cases = {
    "{ .a } | rate()": "{ .a } | T | rate()",
    "({ .a } || { .b }) >> { .c } | rate() by (.d)": "({ .a } || { .b }) >> { .c } | T | rate() by (.d)",
    '({ .a = "| rate(" } | rate()) / ({ } | rate())': '({ .a = "| rate(" } | T | rate()) / ({ } | T | rate())',
    "{ .a } > { .b } | compare({ .c })": "{ .a } > { .b } | T | compare({ .c })",
    "{ .a } // (\n| rate()": "{ .a } | T | rate()",
  };
  for (const [query, expected] of Object.entries(cases)) expect(withTerm("spans", query)).toBe(expected);
});

test("a pattern and a semi-join restrict a metric query, which is otherwise unchanged", () => {
  const q = 'rate({a="b"}[1m]) # c';
  expect(assembleSearch("logs", { ...EMPTY_SEARCH, q }, []).query).toBe(q);
  const { query } = assembleSearch("logs", { ...EMPTY_SEARCH, q, pattern: "d <_>", of: "traces" }, [], "{ }");
  expect(query.trim()).toBe('rate({a="b"} |> "d <_>" | trace_id in traces(`{ }`) [1m])');
});
