// Inspects the text of log lines.

export function withoutAnsiColors(text: string): string {
  return text.replace(/\x1b\[[\d;]*m/g, "");
}

/** Guesses the LogQL parser that would extract fields from a line. */
export function guessParser(text: string): "json" | "logfmt" | undefined {
  if (/^\s*\{\s*"/.test(text)) return "json";
  return /^[\w.]+=\S/.test(text) ? "logfmt" : undefined;
}

/** Bounds the growth of a deeply nested line. */
const INDENT_DEPTH_MAX = 16;

/** Indents a JSON object or array, and returns other text unchanged. Numbers, escapes and the order of keys remain. */
export function indentJson(text: string): string {
  try {
    if (typeof JSON.parse(text) !== "object") return text;
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_DEPTH_MAX))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (token === "{" || token === "[" || token === ",") return token + newline();
    if (token === "}" || token === "]") return newline() + token;
    return token === ":" ? ": " : token.trim();
  });
}

/** Splits JSON so that the parts with odd indexes are the values of `trace_id`, `traceId` and similar keys. */
export function splitAtTraceIds(text: string): string[] {
  // An id of zeros means that there is no trace.
  return text.split(/(?<=[".]trace[_.-]?id": ?")(?!0+")([0-9a-f]{32}|[0-9a-f]{16})(?=")/i);
}

/** A short hash (FNV-1a), with which a URL tells lines of equal timestamp apart without quoting them. */
export function digest(text: string): string {
  const hash = new TextEncoder().encode(text).reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5);
  return (hash >>> 0).toString(16);
}

const EXCERPT_BEFORE = 20;
const EXCERPT_AFTER = 60;

/** For each word that `text` lacks, returns the shortest field that has it, as `name=value` with the value shortened. */
export function matchingFields(text: string, fields: Record<string, string>, words: string[]): string[] {
  const position = (value: string, word: string) => value.toLowerCase().indexOf(word.toLowerCase());
  const excerpts = words.flatMap((word) => {
    if (position(text, word) >= 0) return [];
    const [name, value] =
      Object.entries(fields)
        .filter(([, value]) => position(value, word) >= 0)
        .sort(([, a], [, b]) => a.length - b.length)[0] ?? [];
    if (value === undefined) return [];
    const start = Math.max(0, position(value, word) - EXCERPT_BEFORE);
    const end = position(value, word) + word.length + EXCERPT_AFTER;
    return [`${name}=${start > 0 ? "…" : ""}${value.slice(start, end)}${end < value.length ? "…" : ""}`];
  });
  return [...new Set(excerpts)];
}
