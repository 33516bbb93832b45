// Tests the editing and completion of search terms.
import { expect, test } from "@playwright/test";
import { applySuggestion, rankSuggestions, slotAt } from "./completion";
import { logTerm, parserTerm, spanField, spanKey } from "./fields";
import { addTerm, formatTerm, pastedTraceId, removeChoices, searchedWords, toggleTerm, tokenize } from "./terms";

test("text splits into words, phrases and comparisons", () => {
  const text = String.raw`a -"b \"c" http://x a::b - -k.1:"v w" duration>=1s r:/a/* "open`;
  expect(tokenize(text).map(({ isNegated, key = "", value }) => `${isNegated ? "!" : ""}${key}|${value}`)).toEqual([
    "|a",
    '!|b "c',
    "|http://x",
    "|a::b",
    "|-",
    "!k.1|v w",
    "duration|1s",
    "r|/a/*",
    "|open",
  ]);
  expect(searchedWords(text)).toEqual(["a", "http://x", "a::b", "-", "open"]);
  const message = "Error: List<String> --force";
  expect(searchedWords(message)).toEqual(message.split(" "));
});

test("NOT is part of the next term", () => {
  expect(searchedWords("a NOT b NOT -c NOTE NOT")).toEqual(["a", "c", "NOTE", "NOT"]);
  expect(toggleTerm("NOT k:a NOT k:b c", { key: "k", value: "a" })).toBe("NOT k:b c k:a");
  expect(addTerm("a NOT", { value: "b" })).toBe('a "NOT" b');
});

test("addresses and source locations are words", () => {
  const words = ["localhost:5432", "Cart.java:42", "src/app.js:3:17)", "cart-db:5432"];
  expect(searchedWords(`${words.join(" ")} user.id:344 port:5432 price.net:9.5 localhost:"5432"`)).toEqual(words);
  expect(formatTerm({ key: "order", value: "8080" })).toBe('order:"8080"');
});

test("any value remains one literal term", () => {
  for (const value of ["", "a b", '"', "\\", "a\\", "*", "-a", "a:b", ":a", "//a", "a>1", "=1", "注文"]) {
    for (const key of [undefined, "k"]) {
      expect(tokenize(formatTerm({ key, value }))).toMatchObject([{ key, value, isNegated: false, isWildcard: false }]);
    }
  }
});

test("values of a key accumulate, and a term replaces its opposite", () => {
  const web = { key: "service", value: "web" };
  expect(addTerm("service:cart", web)).toBe("service:cart service:web");
  expect(addTerm('-service.name:"web" "a  b"', web)).toBe('"a  b" service:web');
  expect(toggleTerm("x service_name:web", web)).toBe("x");
  expect(addTerm('"open', web)).toBe("open service:web");
  expect(removeChoices("service:a -service:b service c:d", "service")).toBe("-service:b service c:d");
});

test("keys and fields correspond", () => {
  const term = (field: string, value: string) => [logTerm(field, value) ?? []].flat().map(formatTerm).join();
  expect([term("detected_level", "warn"), term("region", ""), term("level", "WARN")]).toEqual([
    "level:warn",
    "-region:*",
    "",
  ]);
  const keys = [
    spanKey("span", "a-b"),
    spanKey("span", "name"),
    spanKey("event", "a"),
    spanKey("resource", "service.name"),
  ];
  expect(keys.map(spanField)).toEqual(['."a-b"', "span.name", "event.a", "resource.service.name"]);
});

test("a trace id is recognized as a word or as the value of trace", () => {
  const id = "4BF92F3577B34DA6A3CE929D0E0E4736";
  expect([`x ${id}`, `trace_id:${id}`].map(pastedTraceId)).toEqual([id.toLowerCase(), id.toLowerCase()]);
  expect([`-${id}`, `span:${id}`, `${id}0`].map(pastedTraceId)).toEqual([undefined, undefined, undefined]);
});

test("completion replaces the term at the caret", () => {
  function complete(marked: string, ...texts: string[]) {
    const text = marked.replace("^", "");
    const slot = slotAt(text, marked.indexOf("^"));
    const suggestions = texts.map((text) => ({ text, requires: text === "plan" ? parserTerm("json") : undefined }));
    const [first] = slot ? rankSuggestions(suggestions, text, slot) : [];
    const edit = slot && first && applySuggestion(text, slot, first);
    return edit && `${edit.text.slice(0, edit.caret)}^${edit.text.slice(edit.caret)}`;
  }
  expect(complete("a -http.r^ b", "x_http_route", "http_route")).toBe("a -http_route:^ b");
  expect(complete('name:"GET ^', "POST /", "GET /")).toBe('name:"GET /" ^');
  expect(complete("k:a k:^ z", "a", "b")).toBe("k:a k:b ^z");
  expect(complete("pl^", "plan")).toBe("parse:json plan:^");
  expect(complete('"pl^', "plan")).toBeUndefined();
  expect(slotAt("k:a x k:", 8)?.context).toBe("x");
});
