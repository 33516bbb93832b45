// The conversion of a destination's form.
import { expect, test } from "@playwright/test";
import { channelOfUrl, EMPTY_FIELDS, toChannel } from "./channel";

test("only the host of Slack selects its format", () => {
  expect(channelOfUrl(" https://hooks.slack.com/services/a ").type).toBe("slack");
  expect(channelOfUrl("https://hooks.slack.com.example.org/").type).toBe("webhook");
});

test("commas separate recipients, except within a quoted name", () => {
  const channel = toChannel("email", { ...EMPTY_FIELDS, to: 'a@x.org, "Doe, J" <b@x.org>; ' });
  expect(channel).toMatchObject({ to: ["a@x.org", '"Doe, J" <b@x.org>'], port: undefined, password: undefined });
});
