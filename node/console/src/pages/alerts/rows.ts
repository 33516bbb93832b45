// Flattens rule groups into the rows of the page, orders them by urgency, and filters them.
import type { Alert, Group, Rule } from "../../api/rules";
import type { Labels } from "../../model/series";

export interface RuleRow {
  group: Group;
  rule: Rule;
}

export interface AlertRow extends RuleRow {
  alert: Alert;
}

/** The most urgent first. */
export const STATES = ["failing", "firing", "pending", "inactive", "recording", "waiting"] as const;
export type State = (typeof STATES)[number];

const SEVERITIES = ["info", "warning", "error", "critical"];

export function stateOf({ health, state }: Rule): State {
  if (health === "ok") return state ?? "recording";
  return health === "err" ? "failing" : "waiting";
}

export function ruleRows(groups: Group[]): RuleRow[] {
  const rank = ({ rule }: RuleRow) => STATES.indexOf(stateOf(rule));
  return groups.flatMap((group) => group.rules.map((rule) => ({ group, rule }))).sort((a, b) => rank(a) - rank(b));
}

/** Sorts by state, then by severity, then the newest first. */
export function alertRows(rules: RuleRow[]): AlertRow[] {
  const severity = ({ labels }: Alert) => SEVERITIES.indexOf(labels.severity ?? "");
  return rules
    .flatMap((row) => (row.rule.alerts ?? []).map((alert) => ({ ...row, alert })))
    .sort(
      ({ alert: a }, { alert: b }) =>
        STATES.indexOf(a.state) - STATES.indexOf(b.state) ||
        severity(b) - severity(a) ||
        Date.parse(b.activeAt) - Date.parse(a.activeAt),
    );
}

export function serviceOf({ labels }: { labels: Labels }): string | undefined {
  return labels.service_name || labels.service;
}

/** Identifies a group in the URL. */
export function groupKey({ file, name }: Group): string {
  return `${file}/${name}`;
}

export function labelPairs(labels: Labels): string[] {
  return Object.entries(labels).map(([name, value]) => `${name}=${value}`);
}

/** An empty field selects everything. */
export interface Filter {
  text: string;
  state: string;
  group: string;
  /** The exact name of an alert, as in the links of notifications. */
  alertname: string;
  /** Each is `name=value`. */
  labels: string[];
}

/** A rule also matches if one of its alerts does. */
export function matches(filter: Filter, { group, rule, alert }: RuleRow & { alert?: Alert }): boolean {
  if (filter.group && filter.group !== groupKey(group)) return false;
  if (filter.alertname && filter.alertname !== rule.name) return false;
  if (!alert && rule.alerts?.some((alert) => matches(filter, { group, rule, alert }))) return true;

  const states: string[] = alert ? [alert.state, rule.health === "err" ? "failing" : ""] : [stateOf(rule)];
  const pairs = labelPairs((alert ?? rule).labels);
  const details = alert ? Object.values(alert.annotations) : [rule.query, rule.lastError, group.evaluator];
  const text = [rule.name, groupKey(group), ...pairs, ...details].join("\n");
  return (
    (!filter.state || states.includes(filter.state)) &&
    filter.labels.every((pair) => pairs.includes(pair)) &&
    text.toLowerCase().includes(filter.text.toLowerCase())
  );
}
