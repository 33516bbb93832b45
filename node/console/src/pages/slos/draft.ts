// The contents of the SLO form, their conversion from and to an SLO, and its description.
import type { Slo } from "../../api/slos";
import { shortenName } from "../../model/board";
import type { Labels } from "../../model/series";

const PERIOD_DEFAULT = "30d";

export interface Draft {
  kind: "availability" | "latency" | "ratio";
  service: string;
  operation: string;
  latency: string;
  errors: string;
  total: string;
  objective: string;
  period: string;
  /** The form keeps them unchanged. */
  labels?: Labels;
}

export function draftOf(slo: Slo): Draft {
  return {
    kind: slo.errors ? "ratio" : slo.latency ? "latency" : "availability",
    service: slo.service ?? "",
    operation: slo.operation ?? "",
    latency: slo.latency ?? "500ms",
    errors: slo.errors ?? "",
    total: slo.total ?? "",
    objective: `${slo.objective}`,
    period: periodOf(slo),
    labels: slo.labels,
  };
}

export function periodOf({ period }: Slo): string {
  return period ?? PERIOD_DEFAULT;
}

export function suggestName({ kind, service, operation }: Draft): string {
  if (kind === "ratio" || !service) return "";
  const words = `${service} ${operation} ${kind}`.match(/[\p{L}\p{N}_]+/gu) ?? [];
  return shortenName(words.join("-"));
}

/** Omits the fields of the other kinds, which the form keeps in case the user returns to them. */
export function toSlo(name: string, draft: Draft): Slo {
  const { kind, service, operation, errors, total, period, labels } = draft;
  const common = { name, objective: Number(draft.objective), period, labels };
  if (kind === "ratio") return { ...common, errors, total };
  if (!service) throw new Error("Select a service.");
  const latency = kind === "latency" ? draft.latency.replaceAll(" ", "") : undefined;
  return { ...common, service, operation: operation || undefined, latency };
}

/** Returns a sentence such as `99.9% of the requests to payment succeed, over 30d`. */
export function describe(slo: Slo): string {
  const { objective, service, operation, latency } = slo;
  const events = operation ? `${operation} spans of ${service}` : `requests to ${service}`;
  const goal = service ? `${events} ${latency ? `take at most ${latency}` : "succeed"}` : "events are good";
  return `${objective}% of the ${goal}, over ${periodOf(slo)}`;
}
