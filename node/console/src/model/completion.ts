// Decides what the search box completes at the caret, and inserts the chosen suggestion.
import { formatTerm, hasTerm, isExpressible, isKey, removeChoices, tokenize, type Term } from "./terms";

/** The term that the user is typing. */
export interface Slot {
  start: number;
  end: number;
  isNegated: boolean;
  /** Present if the value is being typed, absent if the key is. */
  key?: string;
  typed: string;
  /** The other terms, which restrict the suggestions. */
  context: string;
}

export interface Suggestion {
  /** A key or a value. */
  text: string;
  note?: string;
  /** A term without which the key does not exist, such as `parse:json`. */
  requires?: Term;
}

/** Returns nothing within a phrase or a comparison. */
export function slotAt(text: string, caret: number): Slot | undefined {
  const token = tokenize(text).find(({ start, end }) => start <= caret && caret <= end);
  if (!token) return { start: caret, end: caret, isNegated: false, typed: "", context: text.trim() };
  const { start, end, operator = ":", isNegated = false } = token;
  if (operator !== ":" || (!token.key && text.slice(start, end).includes('"'))) return undefined;
  // Until it has a value, `key:` is a word.
  const awaitsValue = !token.key && token.value.endsWith(":") && isKey(token.value.slice(0, -1));
  const { key, value } = awaitsValue ? { key: token.value.slice(0, -1), value: "" } : token;
  const others = `${text.slice(0, start).trim()} ${text.slice(end).trim()}`.trim();
  if (!key && value === "-") return { start, end, isNegated: true, typed: "", context: others };
  return { start, end, isNegated, key, typed: value, context: key ? removeChoices(others, key) : others };
}

/** Keeps the suggestions that contain the typed text, first those that start with it. Omits values that are chosen. */
export function rankSuggestions(suggestions: Suggestion[], text: string, { key, typed }: Slot): Suggestion[] {
  const fold = (text: string) => text.toLowerCase().replaceAll(".", "_");
  const isUsable = ({ text: value }: Suggestion) =>
    key ? isExpressible({ key, value }) && (value === typed || !hasTerm(text, { key, value })) : isKey(value);
  const position = (suggestion: Suggestion) => fold(suggestion.text).indexOf(fold(typed));
  return suggestions
    .filter((suggestion) => position(suggestion) >= 0 && isUsable(suggestion))
    .sort((a, b) => Math.sign(position(a)) - Math.sign(position(b)));
}

export function applySuggestion(text: string, slot: Slot, suggestion: Suggestion): { text: string; caret: number } {
  const { start, end, key, isNegated } = slot;
  const { requires } = suggestion;
  const inserted = key
    ? `${formatTerm({ key, value: suggestion.text, isNegated })} `
    : `${isNegated ? "-" : ""}${suggestion.text}${suggestion.text === "duration" ? ">" : ":"}`;
  const required = requires && !hasTerm(text, requires) ? `${formatTerm(requires)} ` : "";
  const head = text.slice(0, start) + required + inserted;
  return { text: head + (key ? text.slice(end).trimStart() : text.slice(end)), caret: head.length };
}
