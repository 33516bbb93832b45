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
const NEGATIONS = String.raw`(?:NOT\s+(?=\S))*(?:-(?=[^\s-]))?`;
const TERM = new RegExp(String.raw`(${NEGATIONS})(?:(${KEY})(${OPERATOR}))?(?:${VALUE})`, "gsu");

const NAME_ENDINGS =
  "cc|cpp|cs|dart|erl|ex|exs|go|hpp|java|js|jsx|kt|lua|mjs|php|py|rb|rs|scala|sh|swift|ts|tsx|com|internal|io|local|net|svc";
const SERVER_PORTS =
  "1433|1521|2181|2379|3306|4222|4317|4318|5432|5672|6379|8080|8443|9042|9090|9092|9200|11211|27017|50051";
/** Matches an address or a source location, which is a word although it has the form `key:value`. */
const LOCATION = new RegExp(
  String.raw`^(?:(?:localhost|[^:]*\.(?:${NAME_ENDINGS})):\d{1,5}|[^:._]+(?<!id|port):(?:${SERVER_PORTS}))(?:$|[:/,)])`,
  "i",
);

/** Follows node/query/src/search/terms.rs: anything without another meaning is a word, and a quote may be open. */
export function tokenize(text: string): Token[] {
  return [...text.matchAll(TERM)].map((match) => {
    const [whole, negations = "", name, operator, quoted, bare = ""] = match;
    const body = whole.slice(negations.length);
    const key = LOCATION.test(body) ? undefined : name;
    return {
      key,
      operator: key && operator?.replace(/^:(?=.)/, ""),
      value: quoted?.replace(/\\(["\\])/g, "$1") ?? (key ? bare : body),
      isNegated: (negations.match(/NOT|-/g)?.length ?? 0) % 2 === 1,
      isWildcard: key !== undefined && bare.includes("*"),
      start: match.index,
      end: match.index + whole.length,
    };
  });
}

export function formatTerm({ key, operator = ":", value, isNegated, isWildcard }: Term): string {
  const special = key ? /^$|^[:=<>]|^\/\/|[\s"\\*]/ : /^$|^-|^NOT$|[\s"\\*:<>]/;
  const needsQuotes = special.test(value) || (key !== undefined && LOCATION.test(key + operator + value));
  const literal = needsQuotes && !isWildcard ? `"${value.replace(/["\\]/g, "\\$&")}"` : value;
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

/** Keeps the spelling of the other terms, but quotes what would swallow an added term: an open quote or a final NOT. */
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
