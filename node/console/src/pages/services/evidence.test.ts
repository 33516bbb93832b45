// Tests the search texts for the logs behind evidence.
import { expect, test } from "@playwright/test";
import { loggedPart, longestLiteral } from "./evidence";

test("the search text omits the exception message and the root cause", () => {
  const subjects = [
    "order <_> failed",
    "order <_> failed: the pool is exhausted",
    "failed; caused by IOException: reset",
  ];
  for (const subject of subjects) expect(longestLiteral(loggedPart(subject))).toBe("failed");
});
