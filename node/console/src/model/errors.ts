// Reads the errors of spans and log lines by the server's rules (docs/analysis.md).
import {
  CRITICAL_WORDS,
  ERROR_MESSAGE,
  ERROR_TYPE,
  ERROR_WORDS,
  EVENT_NAME,
  EXCEPTION_EVENT,
  EXCEPTION_TYPE,
  FAILURE_FLAG,
  FATAL_WORDS,
  PLACEHOLDERS,
  STACK_TRACE,
} from "./conventions";

type Values = Record<string, unknown>;

interface SpanOutcome {
  status: string;
  status_message: string;
  attributes: Values;
  events: { name: string; attributes: Values }[];
  logged_exceptions?: { attributes: Values }[];
}

export const ERROR_LEVELS = [ERROR_WORDS, CRITICAL_WORDS, FATAL_WORDS];

/** The TraceQL condition for failed spans. */
export const HAS_FAILED = `(status = error || (status = unset && (span.${FAILURE_FLAG} = true || span.${FAILURE_FLAG} = "true")))`;

/** Returns the standard name of a level that means an error, and any other level unchanged. */
export function standardLevel(level: string): string {
  return ERROR_LEVELS.find((words) => words.includes(level.toLowerCase()))?.[0] ?? level;
}

/** Returns the LogQL labels of attributes. */
export function labelsOf(keys: string[]): string[] {
  return keys.map((key) => key.replaceAll(".", "_"));
}

function isBlank(text: string): boolean {
  return PLACEHOLDERS.includes(text.trim());
}

/** Returns the value of the first key that is not blank, or else the empty string. */
export function firstValue(keys: string[], values: Values): string {
  return keys.map((key) => String(values[key] ?? "")).find((text) => !isBlank(text)) ?? "";
}

/** Returns a log line, or the exception or event name of a blank one. */
export function displayText(line: string, fields: Values): string {
  if (!isBlank(line)) return line;
  const first = (keys: string[]) => firstValue(labelsOf(keys), fields);
  const exception = [first(EXCEPTION_TYPE), first(ERROR_MESSAGE)].filter(Boolean).join(": ");
  return exception || first(STACK_TRACE) || first(EVENT_NAME) || line;
}

export function isFailure({ status, attributes }: SpanOutcome): boolean {
  return status === "error" || (status === "unset" && String(attributes[FAILURE_FLAG]) === "true");
}

/** Returns the attributes of a span, overridden by those of its exception event or else its newest exception record. */
export function errorAttributes(span: SpanOutcome): Values {
  const event = span.events.findLast(({ name }) => name === EXCEPTION_EVENT);
  const logged = firstValue(STACK_TRACE, span.attributes) ? undefined : span.logged_exceptions?.at(-1);
  return { ...span.attributes, ...(event ?? logged)?.attributes };
}

/** Describes a failure by its status message, or by its exception if that says more. */
export function failureText(span: SpanOutcome): string {
  const attributes = errorAttributes(span);
  const message = firstValue(ERROR_MESSAGE, attributes);
  if (span.status_message && span.status_message.includes(message)) return span.status_message;
  return [firstValue([...EXCEPTION_TYPE, ...ERROR_TYPE], attributes), message].filter(Boolean).join(": ");
}
