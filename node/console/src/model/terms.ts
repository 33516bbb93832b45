// Reads and edits the text of the search box. Only the server translates it into a query.

export interface Term {
  /** Absent for a word or phrase. */
  key?: string;
  /** `:` unless given. */
  operator?: string;
  /** Without quotes and escapes. */
  value: string;
  isNegated?: boolean;
  /** Whether a `*` in the value stands for any text. */
  isWildcard?: boolean;
}

/** A term and its position in the text. */
export interface Token extends Term {
  start: number;
  end: number;
}

const KEY = String.raw`[\p{L}_][\p{L}\p{N}_./-]*`;
const OPERATOR = String.raw`:?[<>]=?(?=-?\d[\d.a-zµ]*(?!\S))|:(?![:\\\s]|//|$)`;
const VALUE = String.raw`"((?:[^"\\]|\\.?)*)"?|(\S+)`;
const TERM = new RegExp(String.raw`(-(?=[^\s-]))?(?:(${KEY})(${OPERATOR}))?(?:${VALUE})`, "gsu");

/** Follows node/query/src/search/terms.rs: anything without another meaning is a word, and a quote may be open. */
export function tokenize(text: string): Token[] {
  return [...text.matchAll(TERM)].map((match) => {
    const [whole, minus, key, operator, quoted, bare = ""] = match;
    return {
      key,
      operator: operator?.replace(/^:(?=.)/, ""),
      value: quoted?.replace(/\\(["\\])/g, "$1") ?? bare,
      isNegated: minus !== undefined,
      isWildcard: key !== undefined && bare.includes("*"),
      start: match.index,
      end: match.index + whole.length,
    };
  });
}

export function formatTerm({ key, operator = ":", value, isNegated, isWildcard }: Term): string {
  const special = key ? /^$|^[:=<>]|^\/\/|[\s"\\*]/ : /^$|^-|[\s"\\*:<>]/;
  const literal = special.test(value) && !isWildcard ? `"${value.replace(/["\\]/g, "\\$&")}"` : value;
  return (isNegated ? "-" : "") + (key ? key + operator : "") + literal;
}

export function formatTerms(terms: Term[]): string {
  return terms.map(formatTerm).join(" ");
}

/** Formats `key:value` for each value that is not empty. */
export function formatChoices(values: Record<string, string | undefined>): string {
  return formatTerms(Object.entries(values).flatMap(([key, value]) => (value ? [{ key, value }] : [])));
}

export function isKey(text: string): boolean {
  return new RegExp(`^${KEY}$`, "u").test(text);
}

/** Returns whether the box can hold a term: keys have no quotes, and the box has one line. */
export function isExpressible({ key, value }: Term): boolean {
  return (key === undefined || isKey(key)) && !/[\r\n]/.test(value);
}

export function exists(key: string): Term {
  return { key, value: "*", isWildcard: true };
}

export function negate(term: Term): Term {
  return { ...term, isNegated: !term.isNegated };
}

const ALIASES = new Map([
  ["service_name", "service"],
  ["resource_service_name", "service"],
  ["detected_level", "level"],
]);

function isSameKey(a = "", b = ""): boolean {
  const [first, second] = [a, b].map((key) => key.replaceAll(".", "_")).map((key) => ALIASES.get(key) ?? key);
  return first === second;
}

function isSameTerm(a: Term, b: Term): boolean {
  return isSameKey(a.key, b.key) && formatTerm({ ...a, key: b.key }) === formatTerm(b);
}

export function hasTerm(text: string, term: Term): boolean {
  return tokenize(text).some((token) => isSameTerm(token, term));
}

/** Keeps the spelling of the other terms, but closes an open quote, which would swallow an added term. */
function removeIf(text: string, isRemoved: (token: Token) => boolean): string {
  const spell = (token: Token) => {
    const written = text.slice(token.start, token.end);
    const isOpen = tokenize(`${written} x`).length === 1;
    return isOpen ? formatTerm(token) : written;
  };
  return tokenize(text)
    .filter((token) => !isRemoved(token))
    .map(spell)
    .join(" ");
}

export function removeTerm(text: string, term: Term): string {
  return removeIf(text, (token) => isSameTerm(token, term));
}

/** Adds a term, and removes its opposite. Another value of the same key remains, as an alternative. */
export function addTerm(text: string, term: Term): string {
  return hasTerm(text, term) ? text : `${removeTerm(text, negate(term))} ${formatTerm(term)}`.trimStart();
}

export function toggleTerm(text: string, term: Term): string {
  return hasTerm(text, term) ? removeTerm(text, term) : addTerm(text, term);
}

function isChoice(token: Token, key: string): boolean {
  return token.operator === ":" && !token.isNegated && isSameKey(token.key, key);
}

/** Returns the values of the terms `key:value`. */
export function chosenValues(text: string, key: string): string[] {
  return tokenize(text).flatMap((token) => (isChoice(token, key) ? [token.value] : []));
}

/** Removes the terms `key:value`. Exclusions and comparisons remain. */
export function removeChoices(text: string, key: string): string {
  return removeIf(text, (token) => isChoice(token, key));
}

/** Returns the words and phrases that every result contains. */
export function searchedWords(text: string): string[] {
  return tokenize(text).flatMap(({ key, value, isNegated }) => (key || isNegated || !value ? [] : [value]));
}

/** Returns the first word or value of `trace` that looks like a trace id. */
export function pastedTraceId(text: string): string | undefined {
  const isId = ({ key = "trace", value, isNegated }: Term) =>
    !isNegated && /^trace([._]id)?$/.test(key) && /^[0-9a-f]{16,32}$/i.test(value);
  return tokenize(text).find(isId)?.value.toLowerCase();
}
