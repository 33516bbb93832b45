// Finds the attribute values that the spans behind an anomaly share, and puts them into words.
import type { Evidence, Suspect } from "../../api/services";
import {
  excess,
  rankDifferences,
  shortName,
  spanCount,
  type Difference,
  type Distribution,
} from "../../model/comparison";
import { operationCondition } from "../../model/spansets";
import { peerQuery } from "../../model/traceql";
import type { Selection } from "../traces/selection";
import { OVERFLOW } from "./topology";

const TRAITS_MAX = 3;
const SPANS_MIN = 5;
const SHARE_MIN = 0.6;
const EXCESS_MIN = 0.3;

/** An excess must be this many standard errors, so that a few spans do not share a common value by chance. */
const STANDARD_ERRORS_MIN = 3;

const RESTATES_FAILURE = /^status|^(span\.)(error|exception|otel\.status)|status_(code|text)$|finish_reasons?$/;
const IS_IDENTIFIER =
  /(request|trace|span|correlation|message|call|response|container|thread)[._-]?id$|[._](uu?id|pid)$/i;

const VERSION = "resource.service.version";
const NOUNS = new Map([
  [VERSION, "version"],
  ["resource.service.instance.id", "instance"],
  ["resource.host.name", "host"],
  ["resource.k8s.pod.name", "pod"],
  ["resource.k8s.node.name", "node"],
]);

/** The spans of an operation, and those of them that the evidence is about. */
export interface AffectedSpans {
  query: string;
  selection: Selection;
}

/** Returns nothing for evidence about logs or about absent spans. */
export function affectedSpans({ service, is_peer: isPeer }: Suspect, evidence: Evidence): AffectedSpans | undefined {
  const { kind, subject, expected, observed } = evidence;
  const operation = (service: string, name: string) => `{ ${operationCondition(service, name)} }`;
  const slow = { above: Number(((expected + observed) / 2).toPrecision(2)) };
  if (service === OVERFLOW) return undefined;
  if (kind === "failures")
    return { query: isPeer ? peerQuery(service) : operation(service, subject), selection: { isFailed: true } };
  if (kind === "local_latency") return { query: operation(service, subject), selection: slow };
  const [, caller, call] = (kind === "call_latency" && /^(.*?): (.*) -> /s.exec(subject)) || [];
  return caller && call ? { query: operation(caller, call), selection: slow } : undefined;
}

/** Returns the values that most affected spans have, and clearly fewer of the others. A version comes first. */
export function findTraits(affected: Distribution, ...others: Distribution[]): Difference[] {
  const otherCount = spanCount(others);
  if (affected.spans < SPANS_MIN || otherCount < SPANS_MIN) return [];
  const isSignificant = (row: Difference) => {
    const pooled =
      (row.selection.ratio * affected.spans + row.baseline.ratio * otherCount) / (affected.spans + otherCount);
    const variance = pooled * (1 - pooled) * (1 / affected.spans + 1 / otherCount);
    return excess(row) >= Math.max(EXCESS_MIN, STANDARD_ERRORS_MIN * Math.sqrt(variance));
  };
  const traits = rankDifferences(affected, ...others)
    .filter(({ attribute }) => !RESTATES_FAILURE.test(attribute) && !IS_IDENTIFIER.test(attribute))
    .filter((row) => row.selection.ratio >= SHARE_MIN && isSignificant(row));
  // A deployment changes many attributes at once, and the version explains them.
  const rank = (row: Difference) => excess(row) + (row.attribute === VERSION ? 0.1 : 0);
  return traits.sort((a, b) => rank(b) - rank(a)).slice(0, TRAITS_MAX);
}

/** Returns a text such as `all on version 1.5.0` or `93% with region = north`. */
export function describeTrait({ attribute, value, selection }: Difference): string {
  // Rounding up could turn almost all into 100 %.
  const share = selection.ratio === 1 ? "all" : `${Math.floor(100 * selection.ratio + 1e-9)}%`;
  const noun = NOUNS.get(attribute);
  return noun ? `${share} on ${noun} ${value}` : `${share} with ${shortName(attribute)} = ${value || '""'}`;
}
