// Tests the formatting of log lines.
import { expect, test } from "@playwright/test";
import { indentJson, splitAtTraceIds } from "./line";

test("JSON is indented without changing its values", () => {
  expect(indentJson('{"b":9007199254740993, "1":[1.0,{}],"c":"\\", {x}: "}')).toBe(
    '{\n  "b": 9007199254740993,\n  "1": [\n    1.0,\n    {}\n  ],\n  "c": "\\", {x}: "\n}',
  );
  for (const text of ['{"a":1', "[main] a, b", " 12 "]) expect(indentJson(text)).toBe(text);
});

test("only valid trace ids are found", () => {
  const id = "4bf92f3577b34da6a3ce929d0e0e4736";
  const ids = (key: string, value: string) => splitAtTraceIds(`{"${key}": "${value}"}`).slice(1, -1);
  for (const key of ["trace_id", "traceId", "trace.id"]) expect(ids(key, id)).toEqual([id]);
  expect([ids("user_id", id), ids("trace_id", `${id}0`), ids("trace_id", "0".repeat(32))]).toEqual([[], [], []]);
});
