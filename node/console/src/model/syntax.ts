// Embeds untrusted text in PromQL, LogQL and TraceQL queries.

/** The source of a regular expression that matches a string literal. */
export const STRING_LITERAL = /"(?:[^"\\]|\\.)*"|`[^`]*`/.source;

/** Returns a string literal. All three languages accept JSON's escapes. */
export function quote(text: string): string {
  return JSON.stringify(text);
}

/** Returns a LogQL or TraceQL string literal, without escapes if possible. */
export function quoteQuery(query: string): string {
  return query.includes("`") ? quote(query) : `\`${query}\``;
}

/** Returns the TraceQL field of an attribute. The empty scope stands for any. */
export function attributeField(scope: string, key: string): string {
  return `${scope}.${/^[\w.]+$/.test(key) ? key : quote(key)}`;
}

export function escapeRegex(text: string): string {
  return text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
}

/** Empties the string literals of a query, so that a search for an operator does not match inside them. */
export function withoutStrings(query: string): string {
  return query.replace(new RegExp(STRING_LITERAL, "g"), '""');
}

/** A query as the selections of rows that further conditions can restrict, and the function that reassembles it. */
export interface Selections {
  bases: string[];
  assemble(bases: string[]): string;
}

/** Returns a query without its comments, and a copy with the same offsets whose strings are blank. */
export function outline(query: string, comment: RegExp): { text: string; code: string } {
  const tokens = new RegExp(`(${STRING_LITERAL})|${comment.source}`, "g");
  const text = query.replace(tokens, (_, literal?: string) => literal ?? " ");
  return { text, code: text.replace(new RegExp(STRING_LITERAL, "g"), (literal) => '"'.repeat(literal.length)) };
}

/** Returns the selections of a text, each of which replaces it from `start` to `end`, followed by `rest`. */
export function selectionsAt(
  text: string,
  parts: { start: number; end: number; base: string; rest: string }[],
): Selections {
  const replace = (bases: string[]) =>
    parts.map(({ start, rest }, index) => text.slice(parts[index - 1]?.end ?? 0, start) + bases[index] + rest);
  return {
    bases: parts.map(({ base }) => base),
    assemble: (bases) => replace(bases).join("") + text.slice(parts.at(-1)?.end ?? 0),
  };
}
