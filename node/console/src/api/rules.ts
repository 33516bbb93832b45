// Alerting and recording rules, their alerts, and the Alertmanagers. Durations are in seconds.
import type { Labels } from "../model/series";
import type { Language } from "../model/source";
import { get, map, write } from "./http";

const API = "/prometheus/api/v1";

export interface Alert {
  state: "pending" | "firing";
  labels: Labels;
  annotations: Labels;
  activeAt: string;
  /** Set if the alert fires although the expression no longer returns it. */
  keepFiringSince?: string;
  value: string;
  /** The ids of the active silences that select it. */
  silencedBy?: string[];
}

export interface Rule {
  name: string;
  query: string;
  language: Language;
  labels: Labels;
  /** `unknown` before the first evaluation. */
  health: "ok" | "err" | "unknown";
  lastError?: string;
  lastWarning?: string;
  evaluationTime: number;
  /** This and the following fields are absent from a recording rule. */
  state?: Alert["state"] | "inactive";
  /** The rule's `for`. */
  duration?: number;
  keepFiringFor?: number;
  annotations?: Labels;
  alerts?: Alert[];
  /** The period over which a TraceQL rule aggregates. */
  range?: number;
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
  /** Identifies the content of an editable rule. */
  version?: string;
}

export const ruleGroups = map(get<{ data: { groups: Group[] } }>(`${API}/rules`), ({ data }) => data.groups);

/** The firing alerts, and the number of rules that await their first evaluation. */
export const firingAlerts = map(
  get<{ data: { alerts: Alert[]; waitingRules?: number } }>(`${API}/alerts`),
  ({ data }) => ({
    alerts: data.alerts.filter(({ state }) => state === "firing"),
    waitingRules: data.waitingRules ?? 0,
  }),
);

export const hasAlertmanager = map(
  get<{ data: { activeAlertmanagers: unknown[] } }>(`${API}/alertmanagers`),
  ({ data }) => data.activeAlertmanagers.length > 0,
);

export interface RuleDefinition {
  language: Language;
  expr: string;
  /** Like `range`, a duration such as `5m`. */
  for?: string;
  range?: string;
  labels: Labels;
  annotations: Labels;
}

/** Other rules belong to an SLO, or come from files that an administrator loaded. */
export function isEditable({ file, rules }: Group): boolean {
  return rules.length === 1 && file === `console/${rules[0]?.name}`;
}

function rulePath(name: string): string {
  return `/api/v1/alert-rules/${encodeURIComponent(name)}`;
}

/** Fails with status 409 if the rule does not have the `version` that was edited. */
export function putRule(name: string, rule: RuleDefinition, replace: boolean, version?: string): Promise<void> {
  return write("PUT", rulePath(name), { ...rule, replace, version });
}

export function deleteRule(name: string): Promise<void> {
  return write("DELETE", rulePath(name));
}
