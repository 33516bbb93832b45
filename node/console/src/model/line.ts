// Inspects the text of log lines.

export function withoutAnsiColors(text: string): string {
  return text.replace(/\x1b\[[\d;]*m/g, "");
}

/** Guesses the LogQL parser that would extract fields from a line. */
export function guessParser(text: string): "json" | "logfmt" | undefined {
  if (/^\s*\{\s*"/.test(text)) return "json";
  return /^[\w.]+=\S/.test(text) ? "logfmt" : undefined;
}

/** A short hash (FNV-1a), with which a URL tells lines of equal timestamp apart without quoting them. */
export function digest(text: string): string {
  const hash = new TextEncoder().encode(text).reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5);
  return (hash >>> 0).toString(16);
}
