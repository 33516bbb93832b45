// Finds out why a search is empty, with queries for one record.
import { logField, parserTerm } from "../model/fields";
import { withText } from "../model/logql";
import { SIGNALS, type Condition, type Search, type Signal } from "../model/search";
import { hasTerm, tokenize } from "../model/terms";
import { DAY, SECOND, toMillis, type TimeRange } from "../model/time";
import { get, map, orElse, type Query } from "./http";
import { detectedFields, searchLogs } from "./logs";
import { inSeconds } from "./traces";

/** Returns the time of a match of the newest line or trace, or null. */
function probe(signal: Signal, query: string, range: TimeRange): Query<number | null> {
  if (signal === "logs")
    return map(searchLogs(query, range, 1, "backward"), ([line]) => (line ? toMillis(line.unixNano) : null));
  type Body = { traces: { startTimeUnixNano: string; spanSet?: { spans: { startTimeUnixNano: string }[] } }[] };
  const request = get<Body>("/tempo/api/search", { q: query, ...inSeconds(range), limit: 1, spss: 1 });
  return map(request, ({ traces: [trace] }) =>
    trace ? toMillis(BigInt((trace.spanSet?.spans[0] ?? trace).startTimeUnixNano)) : null,
  );
}

/** The condition that removed the last records, and the query before it. */
export interface Culprit {
  condition: Condition;
  before: string;
}

/** Returns nothing if the range has no records at all. The search itself must be empty. */
export function findCulprit({ signal, conditions }: Search, range: TimeRange): Query<Culprit | undefined> {
  const queries = [SIGNALS[signal].all, ...conditions.map(({ query }) => query)];
  return {
    key: JSON.stringify([queries, conditions.map(({ removal }) => removal), range]),
    async run(abort) {
      // In sequence, because only an empty probe reads the whole range, and the first one ends the loop.
      const warnings = new Set<string>();
      let culprit: Culprit | undefined;
      for (const [index, condition] of conditions.entries()) {
        const before = queries[index] ?? "";
        const found = await probe(signal, before, range).run(abort);
        for (const warning of found.warnings) warnings.add(warning);
        if (found.data === null) break;
        culprit = { condition, before };
      }
      return { data: culprit, warnings: [...warnings] };
    },
  };
}

/** Returns the time of the newest match before the range, or else after it. */
export function findOutside(signal: Signal, query: string, range: TimeRange, now: number): Query<number | null> {
  // Tempo's API reads a start of 0 as an absent one.
  const earlier = probe(signal, query, { start: SECOND, end: Math.max(range.start, 2 * SECOND) });
  const later = probe(signal, query, { start: range.end, end: Math.max(range.end, now) + DAY });
  return orElse(earlier, (time) => time !== null, later);
}

/** Returns the parser that would extract the key of a log condition from the lines' text, if the search lacks it. */
export function findParser({ condition, before }: Culprit, text: string, range: TimeRange) {
  const [term] = tokenize(condition.label);
  if (!term?.key || !("text" in condition.removal)) return undefined;
  const field = logField(term.key);
  // The name of a nested field joins several keys, so only its end is certainly in the line.
  const fields = detectedFields(withText(before, field.split("_").at(-1) ?? ""), range);
  return map(fields, (fields) => {
    const parser = fields.find(({ name }) => name === field)?.parser;
    return parser && !hasTerm(text, parserTerm(parser)) ? parser : undefined;
  });
}
