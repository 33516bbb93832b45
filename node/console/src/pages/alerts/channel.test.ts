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

test("a channel has only the fields of its type", () => {
  const fields = { ...EMPTY_FIELDS, url: "http://a/", routingKey: " key ", template: "{}" };
  expect(toChannel("pagerduty", fields)).toEqual({ type: "pagerduty", routing_key: "key" });
  expect(toChannel("teams", fields)).toEqual({ type: "teams", url: "http://a/" });
  expect(toChannel("webhook", fields)).toEqual({ type: "webhook", url: "http://a/", body_template: "{}" });
});
