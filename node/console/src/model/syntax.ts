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
