// Links from an alert to the telemetry behind it.
import { searchOf } from "../../model/alert";
import { EMPTY_SEARCH, SIGNALS, type Signal } from "../../model/search";
import { selectedService } from "../../model/source";
import { formatChoices } from "../../model/terms";
import { encodeRange, MINUTE, SECOND } from "../../model/time";
import { otherSignalLink, serviceLink } from "../../state/links";
import { pageLink } from "../../state/router";
import { serviceOf, type AlertRow } from "./rows";

/** The cause of an alert precedes its activation, because a rule evaluates a window of the past. */
const LEAD_TIME = 5 * MINUTE;

/** Returns the links by their text. A link is absent if neither the rule's search nor a service determines it. */
export function alertLinks({ alert, rule }: AlertRow): Record<string, string | undefined> {
  const start = Date.parse(alert.activeAt) - Math.max(LEAD_TIME, (rule.range ?? 0) * SECOND);
  const period = { range: encodeRange({ start, end: Date.now() }) };
  const service = serviceOf(alert);
  const own: Signal = rule.language === "logql" ? "logs" : "spans";
  const q = searchOf(rule);
  // The labels narrow the rule's search to the series that fires.
  const series = own === "logs" ? { level: alert.labels.detected_level } : { status: spanStatus(alert.labels.status) };
  const text = formatChoices({ service: q && selectedService(q) ? undefined : service, ...series });

  function link(signal: Signal) {
    const { page } = SIGNALS[signal];
    if (q && signal === own) return pageLink(page, { q, text, ...period });
    if (service) return pageLink(page, { text: formatChoices({ service }), ...period });
    return q && otherSignalLink(own, { ...EMPTY_SEARCH, q, text }, period);
  }
  return {
    SLO: alert.labels.slo && pageLink("slos", { name: alert.labels.slo }),
    Logs: link("logs"),
    Traces: link("spans"),
    Service: service && serviceLink(service, period),
  };
}

/** The label can also come from an attribute, such as `span.status`. */
function spanStatus(label = ""): string | undefined {
  return ["error", "unset", "ok"].includes(label) ? label : undefined;
}
