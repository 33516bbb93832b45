// Decorates untrusted text. It always remains text: the console never builds markup from strings.
import { escapeRegex } from "../model/syntax";

/** Marks the occurrences of one or several texts, ignoring case. */
export function Highlight({ text, match = [] }: { text: string; match?: string | string[] }) {
  const longestFirst = [match]
    .flat()
    .filter(Boolean)
    .sort((a, b) => b.length - a.length);
  const parts =
    longestFirst.length > 0 ? text.split(new RegExp(`(${longestFirst.map(escapeRegex).join("|")})`, "i")) : [text];
  return <>{parts.map((part, index) => (index % 2 ? <mark>{part}</mark> : part))}</>;
}

/** Dims the placeholders of a log or error pattern. */
export function PatternText({ pattern }: { pattern: string }) {
  const parts = pattern.split(/(<_>)/);
  return <code>{parts.map((part, index) => (index % 2 ? <span class="muted">{part}</span> : part))}</code>;
}
