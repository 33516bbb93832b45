// The fields of a destination's form, and their conversion to a channel.
import type { Channel } from "../../api/notifications";

export const EMPTY_FIELDS = {
  url: "",
  token: "",
  template: "",
  routingKey: "",
  eventsUrl: "",
  to: "",
  from: "",
  host: "",
  port: "",
  security: "starttls",
  username: "",
  password: "",
};

export type ChannelFields = typeof EMPTY_FIELDS;

export function toChannel(type: Channel["type"], fields: ChannelFields): Channel {
  const url = fields.url.trim();
  if (type === "slack" || type === "teams") return { type, url };
  if (type === "pagerduty")
    return { type, routing_key: fields.routingKey.trim(), url: fields.eventsUrl.trim() || undefined };
  if (type === "webhook") {
    return {
      type,
      url,
      bearer_token: fields.token.trim() || undefined,
      body_template: fields.template.trim() || undefined,
    };
  }
  // A quoted name can have a comma.
  const recipients = fields.to.match(/(?:"[^"]*"|[^,;])+/g) ?? [];
  return {
    type,
    to: recipients.map((address) => address.trim()).filter(Boolean),
    from: fields.from.trim(),
    host: fields.host.trim(),
    port: fields.port ? Number(fields.port) : undefined,
    security: fields.security,
    username: fields.username.trim() || undefined,
    password: fields.password || undefined,
  };
}

/** Slack rejects the payload of a webhook, so its host selects its format. */
export function channelOfUrl(text: string): Channel {
  const url = text.trim();
  return { type: /^https:\/\/hooks\.slack(-gov)?\.com\//i.test(url) ? "slack" : "webhook", url };
}
