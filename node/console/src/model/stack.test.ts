// Tests the recognition of stack traces.
import { expect, test } from "@playwright/test";
import { isStackTrace, parseStack, stackTracesInJson } from "./stack";

const shape = (...lines: string[]) =>
  parseStack(lines.join("\n")).map((part) => ("frames" in part ? part.frames.length : part.message));

test("messages and frames alternate", () => {
  expect(shape("E: a", "\tat a.B.c(B.java:1)", "Caused by: F", "\tat a.B.d(B.java:2)", "\t... 3 more")).toEqual([
    "E: a",
    1,
    "Caused by: F",
    2,
  ]);
  expect(
    shape("Traceback:", '  File "a.py", line 1, in f', "    g()", "    ^^^", '  File "a.py", line 2', "KeyError: 1"),
  ).toEqual(["Traceback:", 2, "KeyError: 1"]);
  expect(shape("panic: a", "main.f()", "\t/a/b.go:8 +0x1d", "main.main()", "\t/a/b.go:3")).toEqual(["panic: a", 2]);
  expect(shape("panicked", "   9: a::b", "             at a.rs:1", "  10: main", "note")).toEqual([
    "panicked",
    2,
    "note",
  ]);
  expect(shape("E", "#0 /a.php(3): f()", "#1 {main}", "a.rb:1:in 'f'")).toEqual(["E", 3]);
});

test("other text is not a stack trace", () => {
  expect(["  at noon", "a\nb", "steps:\n  1: open the door", "a\n#1 item"].filter(isStackTrace)).toEqual([]);
});

test("stack traces are found in nested JSON strings", () => {
  const stack = "Error: a\n    at f (a.js:1:2)";
  expect(stackTracesInJson(JSON.stringify({ message: "a\nb", error: { stack } }))).toEqual([["stack", stack]]);
  expect(stackTracesInJson(stack)).toEqual([]);
});
