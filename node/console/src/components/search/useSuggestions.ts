// Loads the keys or values for the term that the user is typing.
import {
  BUILT_IN_KEYS,
  hasListableValues,
  keySuggestions,
  LOG_VALUES_MAX,
  valueSuggestions,
} from "../../api/completion";
import { afterSearch } from "../../api/search";
import { rankSuggestions, type Slot, type Suggestion } from "../../model/completion";
import { formatCount } from "../../model/format";
import { isListing, splitQuery, type Signal } from "../../model/search";
import { range } from "../../state/range";
import { currentSearch } from "../../state/search";
import { useQuery } from "../../state/useQuery";

const SHOWN_MAX = 50;

/** `note` says why the list is incomplete. Typing within a term filters the list without another request. */
export function useSuggestions(signal: Signal, text: string, slot?: Slot): { items: Suggestion[]; note?: string } {
  const key = slot?.key;
  const isListable = slot && (!key || hasListableValues(key));
  const list = (query: string) =>
    key ? valueSuggestions(signal, key, query, range.value) : keySuggestions(signal, query, range.value);
  const search = currentSearch();
  const q = isListing(signal, search.q) ? search.q : (splitQuery(signal, search.q).bases[0] ?? "");
  // A semi-join is too slow to repeat for every term.
  const request = isListable ? afterSearch(signal, { ...search, q, text: slot.context, of: "" }, list) : undefined;
  const { data = [], error, isLoading } = useQuery(request);
  if (!isListable) return { items: [] };

  const candidates = [...(key ? [] : BUILT_IN_KEYS[signal]), ...(isLoading ? [] : data)];
  const seen = new Set<string>();
  const distinct = candidates.filter(({ text }) => !seen.has(text) && seen.add(text));
  const ranked = rankSuggestions(distinct, text, slot);
  function note() {
    if (key && isLoading) return "Loading values…";
    if (key && error) return `Cannot list the values: ${error.message}`;
    if (ranked.length > SHOWN_MAX) return `${formatCount(ranked.length - SHOWN_MAX)} more. Type to narrow the list.`;
    if (key && signal === "logs" && data.length >= LOG_VALUES_MAX) return "Only the most frequent values are listed.";
    return undefined;
  }
  return { items: ranked.slice(0, SHOWN_MAX), note: note() };
}
