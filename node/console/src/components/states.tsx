// The loading, empty, error, partial and estimated states of a query.
import type { ComponentChildren } from "preact";
import { isDenial, statusOf } from "../api/http";
import { formatPercent } from "../model/format";
import { DAY } from "../model/time";
import { offerSignIn } from "../state/credentials";
import { range } from "../state/range";
import { pageLink, refresh, viewLink } from "../state/router";
import type { QueryState } from "../state/useQuery";
import { Badge, type Tone } from "./display";
import { Icon } from "./Icon";

interface ResultProps<T> {
  of: QueryState<T>;
  children(data: T): ComponentChildren;
}

/** Renders a query's data, or the reason why it is absent or incomplete. It marks an estimate. */
export function Result<T>({ of: state, children }: ResultProps<T>) {
  const { data, error, warnings, isLoading, sampledShare, refinement, refinementError } = state;
  return (
    <div class="result" aria-busy={isLoading}>
      {warnings.length > 0 && <PartialResult warnings={warnings} />}
      {sampledShare !== undefined && <EstimateLabel share={sampledShare} isRefining={refinement !== undefined} />}
      {error ? <Failure error={error} /> : data === undefined ? <Skeleton /> : children(data)}
      {refinementError && <RefinementFailure error={refinementError} />}
    </div>
  );
}

function EstimateLabel({ share, isRefining }: { share: number; isRefining: boolean }) {
  return (
    <div class="estimate-label" role="status" data-refining={isRefining}>
      <Badge tone="info">
        Estimate from {formatPercent(share)} of traces{isRefining && ", refining…"}
      </Badge>
    </div>
  );
}

function RefinementFailure({ error }: { error: Error }) {
  return (
    <Notice tone="bad">
      <div class="row">
        Cannot load the exact result: {error.message}
        <button class="button" onClick={refresh}>
          Retry
        </button>
      </div>
    </Notice>
  );
}

export function Skeleton() {
  return (
    <div class="skeleton" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

function PartialResult({ warnings }: { warnings: string[] }) {
  // The usual summary would pass a permanently empty chart off as a passing fault.
  const lacksStatistics = warnings.some((warning) => warning.includes("so a selector hides them"));
  return (
    <Notice tone="warning">
      <details>
        <summary>
          {lacksStatistics
            ? "The service statistics are hidden from your restricted view"
            : "This result may be incomplete"}
        </summary>
        {warnings.map((warning) => (
          <p>{warning}</p>
        ))}
      </details>
    </Notice>
  );
}

export function Notice({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <div class="notice" data-tone={tone} role="status">
      <Icon name={tone === "good" ? "check" : "alert"} />
      <div>{children}</div>
    </div>
  );
}

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="state">
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  );
}

/** An empty result that a longer time range might fill. The children are further actions. */
export function EmptyRange({ title, children }: { title: string; children?: ComponentChildren }) {
  const isShort = range.value.end - range.value.start < 7 * DAY;
  return (
    <div class="state">
      <strong>{title}</strong>
      <p>
        {isShort ? <a href={viewLink({ range: "7d" })}>Search the last 7 days</a> : "Change the time range"}, or see{" "}
        <a href={pageLink("")}>how to send telemetry</a>.
      </p>
      {children}
    </div>
  );
}

const FAILURE_TITLES: Record<number, string> = {
  0: "Cannot reach oteld",
  400: "The query was rejected",
  401: "This view needs a token",
  403: "Your token does not permit this view",
  404: "Not found",
  422: "The query was rejected",
  501: "Not supported",
  503: "The data is unavailable",
  504: "The query timed out",
};

function Failure({ error }: { error: Error }) {
  const status = statusOf(error) ?? 500;
  const isDenied = isDenial(error);
  return (
    <div class="state" role="alert" data-tone={isDenied ? "neutral" : "bad"}>
      <strong>
        <Icon name={isDenied ? "lock" : "alert"} />
        {FAILURE_TITLES[status] ?? "Cannot show this view"}
      </strong>
      <p>{error.message}</p>
      <button class="button" onClick={isDenied ? offerSignIn : refresh}>
        {isDenied ? "Enter a token" : "Retry"}
      </button>
    </div>
  );
}
