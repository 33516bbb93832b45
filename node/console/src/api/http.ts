// Describes API requests as values, and gives the errors and partial results of all APIs one form.
import { signal } from "@preact/signals";
import { parseJson } from "../model/json";
import { queryString, type Params } from "../model/params";
import { endingAt, rfc3339, SECOND, type TimeRange } from "../model/time";
import { recordRefusal } from "../state/access";
import { caller, requireSignIn, session, storeSession, tenant, token, type ProviderTokens } from "../state/credentials";

export const ADMIN_API = "/api/v1/admin";

/** The cheapest endpoint that needs credentials. */
export const PROBE_PATH = "/api/v1/status/buildinfo";

const SIGN_IN_PATH = "/api/v1/sign-in";
const RENEWAL_RETRY_DELAY = 10 * SECOND;

/** The APIs that return partial results only on request. oteld's own API always does, and rejects unknown parameters. */
const OPT_IN_APIS = /^\/(prometheus|loki|tempo)\//;

export interface Query<T> {
  /** Equal for equal requests. */
  key: string;
  /** With `acceptsPreview`, the answer may be an estimate that has a `refinement`. */
  run(signal: AbortSignal, acceptsPreview?: boolean): Promise<Answer<T>>;
}

export interface Answer<T> {
  data: T;
  /** The reasons why the data may be partial. */
  warnings: string[];
  /** Present if the data is an estimate: the share of the traces that the server read, from 0 to 1. */
  sampledShare?: number;
  /** Requests the exact data. Absent if the data is exact, or if the user asked for an estimate. */
  refinement?: Query<T>;
}

export class ApiError extends Error {
  /** `status` is 0 if there was no response. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export function statusOf(error: Error | undefined): number | undefined {
  return error instanceof ApiError ? error.status : undefined;
}

export function isDenial(error: Error | undefined): boolean {
  return statusOf(error) === 401 || statusOf(error) === 403;
}

export function get<Body>(path: string, params: Params = {}, headers: HeadersInit = {}): Query<Body> {
  const url = path + queryString(params);
  return {
    key: url,
    async run(signal) {
      const requester = caller.value;
      const response = await authorizedFetch(url, { signal, headers });
      if (!response.ok) {
        const error = await readError(response);
        recordRefusal(requester, error.message);
        // A server can allow anonymous queries and still protect the admin API.
        if (error.status === 401 && (token.value || !path.startsWith(ADMIN_API)))
          requireSignIn(token.value ? error.message : undefined);
        throw error;
      }
      const data = parseJson(await response.text()) as Body & { warnings?: string[] };
      const tempoWarning = response.headers.get("Warning")?.replace(/^199 \S+ "(.*)"$/, "$1");
      return { data, warnings: tempoWarning ? [tempoWarning] : (data.warnings ?? []) };
    },
  };
}

/** A result that needs no request. */
export function constant<T>(data: T): Query<T> {
  return { key: JSON.stringify([data]), run: async () => ({ data, warnings: [] }) };
}

const writeCount = signal(0);

export async function write(method: "PUT" | "DELETE", path: string, body?: object) {
  await sendWrite(method, path, body);
}

export async function post<Reply>(path: string, body?: object): Promise<Reply> {
  return (await sendWrite("POST", path, body)).json();
}

async function sendWrite(method: string, path: string, body?: object): Promise<Response> {
  const response = await authorizedFetch(path, { method, ...(body && jsonBody(body)) });
  writeCount.value++;
  if (!response.ok) throw await readError(response);
  return response;
}

/** Returns a query that runs again after each write of this tab, even one that was rejected as a conflict. */
export function afterWrites<T>(query: Query<T>): Query<T> {
  return { ...query, key: `${query.key} ${writeCount.value}` };
}

function jsonBody(body: object): RequestInit {
  return { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } };
}

export function map<A, B>(query: Query<A>, convert: (data: A) => B): Query<B> {
  return {
    key: query.key,
    async run(signal, acceptsPreview) {
      const { data, refinement, ...rest } = await query.run(signal, acceptsPreview);
      return { ...rest, data: convert(data), refinement: refinement && map(refinement, convert) };
    },
  };
}

/** Returns a query that waits for the final result, instead of showing an estimate first. */
export function withoutPreview<T>(query: Query<T>): Query<T> {
  return { key: query.key, run: (signal) => query.run(signal) };
}

/** Runs queries concurrently. */
export function all<T extends unknown[]>(...queries: { [Index in keyof T]: Query<T[Index]> }): Query<T> {
  return {
    key: queries.map(({ key }) => key).join(" "),
    async run(signal, acceptsPreview) {
      const results = await Promise.all(queries.map((query) => query.run(signal, acceptsPreview)));
      const warnings = new Set(results.flatMap((result) => result.warnings));
      const shares = results.flatMap(({ sampledShare }) => sampledShare ?? []);
      // A refinement repeats only the queries that returned a preview.
      const remaining = results.map((result) => result.refinement ?? { key: "", run: async () => result });
      return {
        data: results.map(({ data }) => data) as T,
        warnings: [...warnings],
        sampledShare: shares.length > 0 ? Math.min(...shares) : undefined,
        refinement: results.some(({ refinement }) => refinement) ? (all(...remaining) as Query<T>) : undefined,
      };
    },
  };
}

/** Runs `fallback` unless the result of `first` is sufficient. Only `fallback` can return a preview. */
export function orElse<T>(first: Query<T>, isSufficient: (data: T) => boolean, fallback: Query<T>): Query<T> {
  return {
    key: `${first.key} ${fallback.key}`,
    async run(signal, acceptsPreview) {
      const result = await first.run(signal);
      return isSufficient(result.data) ? result : fallback.run(signal, acceptsPreview);
    },
  };
}

/** Runs a query that depends on the result of another, without previews. `key` identifies other inputs of `next`. */
export function andThen<A, B>(first: Query<A>, key: string, next: (data: A) => Query<B>): Query<B> {
  return {
    key: `${first.key} ${key}`,
    async run(signal) {
      const earlier = await first.run(signal);
      const later = await next(earlier.data).run(signal);
      return { ...later, warnings: [...new Set([...earlier.warnings, ...later.warnings])] };
    },
  };
}

/** Returns a query whose time range ends whenever it runs, for polling. */
export function sliding<T>(durationMs: number, build: (range: TimeRange) => Query<T>): Query<T> {
  return {
    key: build({ start: 0, end: durationMs }).key,
    run: (signal, acceptsPreview) => build(endingAt(Date.now(), durationMs)).run(signal, acceptsPreview),
  };
}

export function rangeParams({ start, end }: TimeRange) {
  return { start: rfc3339(start), end: rfc3339(end) };
}

export async function authorizedFetch(url: RequestInfo, init: RequestInit = {}): Promise<Response> {
  await keepSession();
  const headers = new Headers(init.headers);
  if (token.value) headers.set("Authorization", `Bearer ${token.value}`);
  if (tenant.value) headers.set("X-Scope-OrgID", tenant.value);
  return send(acceptingPartialResults(url), { ...init, headers });
}

function acceptingPartialResults(url: RequestInfo): RequestInfo {
  if (typeof url !== "string" || !OPT_IN_APIS.test(url)) return url;
  return `${url}${url.includes("?") ? "&" : "?"}partial_response=true`;
}

/** Fails unless the server knows the token. Any scope will do. */
export async function verifyToken(secret: string) {
  const response = await send(PROBE_PATH, { headers: { Authorization: `Bearer ${secret}` } });
  if (response.status === 401 || response.status === 503) throw await readError(response);
}

export interface Provider {
  authorization_endpoint: string;
  client_id: string;
  scope: string;
}

export const identityProvider = map(get<{ oidc: Provider | null }>(SIGN_IN_PATH), ({ oidc }) => oidc);

/** Exchanges an authorization code or a refresh token at the provider, through oteld. */
export async function redeem(grant: Record<string, string>): Promise<ProviderTokens> {
  const response = await send(SIGN_IN_PATH, { method: "POST", ...jsonBody(grant) });
  if (!response.ok) throw await readError(response);
  return response.json();
}

/** Shared by concurrent requests, because a refresh token may be valid only once. */
let renewal: Promise<void> | undefined;

/** Renews an ID token that will soon expire. It precedes each request, because a timer would miss a computer's sleep. */
async function keepSession() {
  if (!session.value || Date.now() < session.value.renewAt) return;
  const { expiresAt } = session.value;
  renewal ??= renewSession().finally(() => (renewal = undefined));
  if (Date.now() >= expiresAt) await renewal;
}

async function renewSession() {
  const current = session.value;
  if (!current) return;
  const { refreshToken, expiresAt } = current;
  const outcome = refreshToken && (await redeem({ refresh_token: refreshToken }).catch((error: Error) => error));
  // The user may have signed out meanwhile.
  if (session.value !== current) return;
  if (outcome && !(outcome instanceof Error)) {
    storeSession({ ...outcome, refresh_token: outcome.refresh_token ?? refreshToken });
  } else if (Date.now() >= expiresAt) {
    requireSignIn(
      `Your session has expired. Sign in again to return to this view.${outcome ? ` (${outcome.message})` : ""}`,
    );
  } else {
    session.value = { ...current, renewAt: Math.min(expiresAt, Date.now() + RENEWAL_RETRY_DELAY) };
  }
}

function send(url: RequestInfo, init: RequestInit): Promise<Response> {
  // Telemetry must not remain in the browser's cache after the user signs out.
  return fetch(url, { ...init, cache: "no-store" }).catch(() => {
    throw new ApiError(0, `${location.host} did not respond. Check that the node is running, or open another node.`);
  });
}

async function readError(response: Response): Promise<ApiError> {
  const isJson = response.headers.get("Content-Type")?.includes("json");
  const body: { error?: string; message?: string } = isJson ? await response.json() : { error: await response.text() };
  return new ApiError(response.status, body.error?.trim() || body.message || `HTTP status ${response.status}`);
}
