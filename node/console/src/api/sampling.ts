// Requests TraceQL metrics, which the server can estimate from a sample of the traces.
import type { Params } from "../model/params";
import { sampleHint, withHint } from "../model/spansets";
import { isComparison } from "../model/traceql";
import { get, statusOf, type Query } from "./http";

/** The fields of a response that describe an estimate. Only an estimate has a `status`. */
export interface MetricsBody {
  status?: string;
  message?: string;
  metrics?: { completedJobs?: number; totalJobs?: number };
}

/** Asks for an estimate if the caller accepts a preview, and the query has no `sample` hint. The server decides. */
export function previewedMetrics<Body extends MetricsBody>(path: string, query: string, params: Params): Query<Body> {
  const final = finalMetrics<Body>(path, query, params);
  if (sampleHint(query)) return final;
  const preview = finalMetrics<Body>(path, withHint(query, "sample=true"), params);
  return {
    key: final.key,
    async run(signal, acceptsPreview) {
      if (!acceptsPreview) return final.run(signal);
      try {
        const answer = await preview.run(signal);
        return answer.sampledShare === undefined ? answer : { ...answer, refinement: final };
      } catch (error) {
        // A syntax error must describe the user's text, not the added hint.
        if (statusOf(error as Error) === 400) return final.run(signal);
        throw error;
      }
    },
  };
}

/** Asks for the exact result, unless the query has its own `sample` hint. */
export function finalMetrics<Body extends MetricsBody>(path: string, query: string, params: Params): Query<Body> {
  if (sampleHint(query)) return markEstimate(get<Body>(path, { q: query, ...params, bounds: "true" }));
  // The server estimates `compare()` by default.
  const q = isComparison(query) ? withHint(query, "sample=false") : query;
  return markEstimate(get<Body>(path, { q, ...params }));
}

/** Replaces the warning of an estimate, which would report it as incomplete, with `sampledShare`. */
function markEstimate<Body extends MetricsBody>(request: Query<Body>): Query<Body> {
  return {
    key: request.key,
    async run(signal) {
      const { data, warnings } = await request.run(signal);
      if (data.status !== "PARTIAL") return { data, warnings };
      const { completedJobs = 0, totalJobs = 1 } = data.metrics ?? {};
      return {
        data,
        warnings: warnings.filter((warning) => warning !== data.message),
        sampledShare: completedJobs / totalJobs,
      };
    },
  };
}
