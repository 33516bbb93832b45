// Describes API requests as values, and gives the errors and partial results of all APIs one form.
import { parseJson } from "../model/json";
import { queryString, type Params } from "../model/params";
import { endingAt, rfc3339, type TimeRange } from "../model/time";
import { signInPrompt, signOut, tenant, token } from "../state/credentials";

export const ADMIN_API = "/api/v1/admin";

/** The cheapest endpoint that needs credentials. */
export const PROBE_PATH = "/api/v1/status/buildinfo";

export interface Query<T> {
  /** Equal for equal requests. */
  key: string;
  /** `warnings` has the reasons why the data may be partial. */
  run(signal: AbortSignal): Promise<{ data: T; warnings: string[] }>;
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
      const response = await authorizedFetch(url, { signal, headers });
      if (!response.ok) {
        const error = await readError(response);
        // A server can allow anonymous queries and still protect the admin API.
        if (error.status === 401 && (token.value || !path.startsWith(ADMIN_API))) requireSignIn(error);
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

export function map<A, B>(query: Query<A>, convert: (data: A) => B): Query<B> {
  return {
    key: query.key,
    run: (signal) => query.run(signal).then(({ data, warnings }) => ({ data: convert(data), warnings })),
  };
}

/** Runs queries concurrently. */
export function all<T extends unknown[]>(...queries: { [Index in keyof T]: Query<T[Index]> }): Query<T> {
  return {
    key: queries.map(({ key }) => key).join(" "),
    async run(signal) {
      const results = await Promise.all(queries.map((query) => query.run(signal)));
      const warnings = new Set(results.flatMap((result) => result.warnings));
      return { data: results.map(({ data }) => data) as T, warnings: [...warnings] };
    },
  };
}

/** Runs `fallback` unless the result of `first` is sufficient. */
export function orElse<T>(first: Query<T>, isSufficient: (data: T) => boolean, fallback: Query<T>): Query<T> {
  return {
    key: `${first.key} ${fallback.key}`,
    run: (signal) => first.run(signal).then((result) => (isSufficient(result.data) ? result : fallback.run(signal))),
  };
}

/** Runs a query that depends on the result of another. `key` identifies any other inputs of `next`. */
export function andThen<A, B>(first: Query<A>, key: string, next: (data: A) => Query<B>): Query<B> {
  return {
    key: `${first.key} ${key}`,
    async run(signal) {
      const earlier = await first.run(signal);
      const { data, warnings } = await next(earlier.data).run(signal);
      return { data, warnings: [...new Set([...earlier.warnings, ...warnings])] };
    },
  };
}

/** Returns a query whose time range ends whenever it runs, for polling. */
export function sliding<T>(durationMs: number, build: (range: TimeRange) => Query<T>): Query<T> {
  return {
    key: build({ start: 0, end: durationMs }).key,
    run: (signal) => build(endingAt(Date.now(), durationMs)).run(signal),
  };
}

export function rangeParams({ start, end }: TimeRange) {
  return { start: rfc3339(start), end: rfc3339(end) };
}

export function authorizedFetch(url: RequestInfo, init: RequestInit = {}): Promise<Response> {
  const headers = new Headers(init.headers);
  if (token.value) headers.set("Authorization", `Bearer ${token.value}`);
  if (tenant.value) headers.set("X-Scope-OrgID", tenant.value);
  return send(url, { ...init, headers });
}

/** Fails unless the server knows the token. Any scope will do. */
export async function verifyToken(secret: string) {
  const response = await send(PROBE_PATH, { headers: { Authorization: `Bearer ${secret}` } });
  if (response.status === 401 || response.status === 503) throw await readError(response);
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

function requireSignIn(error: ApiError) {
  signInPrompt.value ??= { isRequired: true, reason: token.value ? error.message : undefined };
  signOut();
}
