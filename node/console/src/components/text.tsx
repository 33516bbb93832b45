// Decorates untrusted text. It always remains text: the console never builds markup from strings.
import { escapeRegex } from "../model/syntax";

/** Marks the occurrences of `match`, ignoring case. */
export function Highlight({ text, match }: { text: string; match?: string }) {
  const parts = match ? text.split(new RegExp(`(${escapeRegex(match)})`, "i")) : [text];
  return <>{parts.map((part, index) => (index % 2 ? <mark>{part}</mark> : part))}</>;
}

/** Dims the placeholders of a log or error pattern. */
export function PatternText({ pattern }: { pattern: string }) {
  const parts = pattern.split(/(<_>)/);
  return <code>{parts.map((part, index) => (index % 2 ? <span class="muted">{part}</span> : part))}</code>;
}
