// Tests the CSV of downloads.
import { expect, test } from "@playwright/test";
import { recordRows, toCsv } from "./csv";

test("cells with separators, quotes or line breaks are quoted", () => {
  expect(toCsv([["a,b", 'say "hi"', "1\n2", null, 0]])).toBe('"a,b","say ""hi""","1\n2",,0\r\n');
});

test("a spreadsheet cannot run a text as a formula", () => {
  expect(toCsv([["=1+1", " @cmd", "-2+3", "-2", -2, "a;=1"]])).toBe(`'=1+1,' @cmd,'-2+3,-2,-2,"a;=1"\r\n`);
});

test("records with different fields share their columns", () => {
  const records: Parameters<typeof recordRows>[1] = [
    { cells: ["a"], fields: { user: "7" } },
    { cells: ["b"], fields: { constructor: "x" } },
  ];
  expect(toCsv(recordRows(["text"], records))).toBe("text,constructor,user\r\na,,7\r\nb,x,\r\n");
});
