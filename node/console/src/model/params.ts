// Encodes the query strings of console URLs and API requests.

/** An array repeats its parameter. Empty and undefined values omit it. */
export type Params = Record<string, string | number | bigint | string[] | undefined>;

/** Returns `base` with the given parameters replaced, and with a leading `?` unless the result is empty. */
export function queryString(params: Params, base = ""): string {
  const search = new URLSearchParams(base);
  for (const [name, values] of Object.entries(params)) {
    search.delete(name);
    for (const value of [values].flat()) {
      if (value !== undefined && value !== "") search.append(name, String(value));
    }
  }
  return search.size > 0 ? `?${search}` : "";
}
