// Destinations, silences, and the history and clues of alerts (proto/api/src/notifications.rs, proto/api/src/analysis.rs).
import type { Labels } from "../model/series";
import type { TimeRange } from "../model/time";
import { tenant } from "../state/credentials";
import { ADMIN_API, all, get, isDenial, map, post, rangeParams, statusOf, write, type Query } from "./http";
import { hasAlertmanager } from "./rules";

export interface EmailChannel {
  type: "email";
  to: string[];
  from: string;
  host: string;
  port?: number;
  security: string;
  username?: string;
  password?: string;
}

export type Channel =
  | { type: "webhook"; url: string; bearer_token?: string; body_template?: string }
  | { type: "slack" | "teams"; url: string }
  | { type: "pagerduty"; routing_key: string; url?: string }
  | EmailChannel;

/** Durations are texts such as `30m`. */
export interface DeliveryOptions {
  selector: string;
  send_resolved: boolean;
  group_interval: string;
  repeat_interval: string;
}

export interface Destination {
  name: string;
  type: Channel["type"];
  /** Only administrators get it. */
  target: string | null;
  options: DeliveryOptions;
  last_delivery_at: string | null;
  error: string | null;
  undelivered: number;
}

interface DestinationList {
  destinations: Destination[];
  warnings: string[];
}

export interface Destinations extends DestinationList {
  isAdmin: boolean;
}

const visibleDestinations = get<DestinationList>("/api/v1/destinations");

/** An administrator's credentials are valid for all tenants, so no parameter means the default one. */
function adminPath(name?: string): string {
  const segments = [tenant.value || "default", ...(name ? [name] : [])];
  return `${ADMIN_API}/destinations/${segments.map(encodeURIComponent).join("/")}`;
}

/**
 * Lists the destinations as an administrator if possible. The query remembers a refusal, because repeating a denied
 * request would fill the audit log. The status 404 means that the admin API has another port.
 */
export function listDestinations(): Query<Destinations> {
  const asAdmin = get<DestinationList>(adminPath());
  let isAdmin = true;
  return {
    key: asAdmin.key,
    async run(signal) {
      try {
        if (isAdmin) return { data: { ...(await asAdmin.run(signal)).data, isAdmin }, warnings: [] };
      } catch (error) {
        if (!isDenial(error as Error) && statusOf(error as Error) !== 404) throw error;
        isAdmin = false;
      }
      return { data: { ...(await visibleDestinations.run(signal)).data, isAdmin }, warnings: [] };
    },
  };
}

/** Where the alerts of the tenant go. */
export const recipients = map(all(visibleDestinations, hasAlertmanager), ([{ destinations }, hasAlertmanager]) => ({
  isNobody: destinations.length === 0 && !hasAlertmanager,
  failing: destinations.filter(({ error }) => error).map(({ name }) => name),
}));

export interface DestinationChange {
  /** If it is absent, the destination keeps its channel. */
  channel?: Channel;
  options?: DeliveryOptions;
  replace: boolean;
}

export function putDestination(name: string, change: DestinationChange): Promise<void> {
  return write("PUT", adminPath(name), { ...change, options: { ...change.options, external_url: location.origin } });
}

export function deleteDestination(name: string): Promise<void> {
  return write("DELETE", adminPath(name));
}

/** Sends a test message, and returns the server's account of it. */
export async function testDestination(name: string): Promise<string> {
  return (await post<{ message: string }>(`${adminPath(name)}/test`)).message;
}

const SILENCES_PATH = "/api/v1/silences";

export interface Silence {
  id: string;
  selector: string;
  starts_at: string;
  ends_at: string;
  comment: string;
  state: "pending" | "active" | "expired";
  matching_alerts: number;
}

export const silences = map(get<{ silences: Silence[] }>(SILENCES_PATH), ({ silences }) => silences);

export function createSilence(silence: { selector: string; duration: string; comment: string }): Promise<Silence> {
  return post(SILENCES_PATH, silence);
}

export function endSilence(id: string): Promise<void> {
  return write("DELETE", `${SILENCES_PATH}/${encodeURIComponent(id)}`);
}

/** A period in which an alert fired without interruption. */
export interface Episode {
  labels: Labels;
  active_at: string;
  first_firing_at: string;
  last_firing_at: string;
  is_firing: boolean;
  /** Whether it may still fire, because its rule awaits its first evaluation. */
  is_waiting: boolean;
  is_silenced: boolean;
}

export interface AlertHistory {
  total: number;
  episodes: Episode[];
}

export function alertHistory(range: TimeRange, selector: string, limit: number): Query<AlertHistory> {
  return get("/api/v1/alert-history", { ...rangeParams(range), selector, limit });
}

export interface Clues {
  service: string | null;
  cause: string | null;
  traits: string[];
  spans_query: string | null;
  trace: { trace_id: string; is_failed: boolean } | null;
  log: { time: string; line: string; query: string } | null;
}

/** What the clues must explain. */
export interface ClueSubject {
  service: string;
  operation?: string;
  symptom?: "errors" | "latency";
}

export function findClues(subject: ClueSubject, range: TimeRange): Query<Clues> {
  return get("/api/v1/clues", { ...subject, ...rangeParams(range) });
}
