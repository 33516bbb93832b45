// Alerting and recording rules, their alerts, and the Alertmanagers. Durations are in seconds.
import type { Labels } from "../model/series";
import { get, map } from "./http";

const API = "/prometheus/api/v1";

export interface Alert {
  state: "pending" | "firing";
  labels: Labels;
  annotations: Labels;
  activeAt: string;
  /** Set if the alert fires although the expression no longer returns it. */
  keepFiringSince?: string;
  value: string;
}

export interface Rule {
  name: string;
  query: string;
  language: "promql" | "logql";
  labels: Labels;
  /** `unknown` before the first evaluation. */
  health: "ok" | "err" | "unknown";
  lastError?: string;
  evaluationTime: number;
  /** This and the following fields are absent from a recording rule. */
  state?: Alert["state"] | "inactive";
  /** The rule's `for`. */
  duration?: number;
  keepFiringFor?: number;
  alerts?: Alert[];
}

export interface Group {
  name: string;
  file: string;
  rules: Rule[];
  interval: number;
  evaluationTime: number;
  lastEvaluation: string;
  /** The front that evaluated the group last; empty before the first evaluation. */
  evaluator: string;
}

export const ruleGroups = map(get<{ data: { groups: Group[] } }>(`${API}/rules`), ({ data }) => data.groups);

export const firingAlerts = map(get<{ data: { alerts: Alert[] } }>(`${API}/alerts`), ({ data }) =>
  data.alerts.filter(({ state }) => state === "firing"),
);

export const hasAlertmanager = map(
  get<{ data: { activeAlertmanagers: unknown[] } }>(`${API}/alertmanagers`),
  ({ data }) => data.activeAlertmanagers.length > 0,
);
