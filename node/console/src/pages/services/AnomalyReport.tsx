// Compares the end of the time range with a baseline, and ranks the services that changed.
import {
  explainAnomalies,
  type Anomalies,
  type Evidence,
  type Period,
  type RepeatedCall,
  type Suspect,
} from "../../api/services";
import { Select, type Option } from "../../components/controls";
import { Badge } from "../../components/display";
import { Panel } from "../../components/layout";
import { Notice, Result } from "../../components/states";
import { numberColumn, Table, type Column } from "../../components/Table";
import { PatternText } from "../../components/text";
import { formatDuration, formatPercent, formatTime, plural } from "../../model/format";
import { endingAt, HOUR, MINUTE, parseDuration, type TimeRange } from "../../model/time";
import { peerLink, serviceLink } from "../../state/links";
import { range } from "../../state/range";
import { param, setParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { EVIDENCE_TITLES, formatMeasure, likelyCause, loggedPart } from "./evidence";
import { Examples } from "./Examples";
import { SharedTraits } from "./SharedTraits";
import { OVERFLOW } from "./topology";

const WINDOWS: Option[] = [
  ["", "The last 15 minutes of the range"],
  ["range", "The whole range"],
];
const BASELINES: Option[] = [
  ["", "The hour before any incident"],
  ["1d", "A day earlier"],
  ["7d", "A week earlier"],
];

export function AnomalyReport() {
  const { start, end } = range.value;
  const duration = param("window") ? end - start : Math.min(end - start, 15 * MINUTE);
  const shift = parseDuration(param("baseline"));
  const result = useQuery(
    explainAnomalies(endingAt(end, duration), shift ? endingAt(end - shift, duration) : undefined),
  );
  return (
    <>
      <div class="row">
        <Select label="Window" value={param("window")} options={WINDOWS} onChange={(window) => setParams({ window })} />
        <Select
          label="Baseline"
          value={param("baseline")}
          options={BASELINES}
          onChange={(baseline) => setParams({ baseline })}
        />
      </div>
      <Result of={result}>
        {(anomalies) => (
          <div class="stack">
            <Conclusion anomalies={anomalies} />
            {anomalies.services.map((suspect) => (
              <SuspectPanel
                key={`${suspect.is_peer} ${suspect.service}`}
                suspect={suspect}
                isCause={suspect === likelyCause(anomalies)}
                shown={shownRange(anomalies)}
              />
            ))}
            {anomalies.repeated_calls.length > 0 && (
              <Panel
                title="Repeated calls"
                note="Possible N+1 queries. A new one is evidence if its requests became slower."
              >
                <Table name="Calls" columns={REPEATED_COLUMNS} rows={anomalies.repeated_calls} />
              </Panel>
            )}
          </div>
        )}
      </Result>
    </>
  );
}

function Conclusion({ anomalies }: { anomalies: Anomalies }) {
  const describe = ({ traces, start, end }: Period) =>
    `${plural(traces, "trace")} from ${formatTime(start)} to ${formatTime(end)}`;
  const share = anomalies.sampled_share;
  const sample = share ? ` Counts are estimated from ${formatPercent(share)} of them.` : "";
  const basis = `Compared ${describe(anomalies.window)} with ${describe(anomalies.baseline)}.${sample}`;
  if (anomalies.is_anomalous)
    return (
      <Notice tone="bad">
        <strong>Anomaly detected.</strong> {basis}
      </Notice>
    );
  if (anomalies.baseline.traces === 0)
    return <Notice tone="neutral">The baseline has no traces to compare with.</Notice>;
  return (
    <Notice tone="good">
      <strong>No anomalies.</strong> {basis}
    </Notice>
  );
}

/** Returns the window with up to an hour before it, in which the spans of an anomaly stand out. */
function shownRange({ window, baseline }: Anomalies): TimeRange {
  const start = Date.parse(window.start);
  return { start: Math.min(start, Math.max(Date.parse(baseline.start), start - HOUR)), end: Date.parse(window.end) };
}

interface SuspectPanelProps {
  suspect: Suspect;
  isCause: boolean;
  /** The time range of the links to the affected spans. */
  shown: TimeRange;
}

function SuspectPanel({ suspect, isCause, shown }: SuspectPanelProps) {
  const { service, is_peer: isPeer, score, evidence } = suspect;
  function subject(row: Evidence) {
    return (
      <>
        <PatternText pattern={row.subject} />
        {row.spans && <SharedTraits spans={row.spans} shown={shown} />}
      </>
    );
  }
  const columns: Column<Evidence>[] = [
    {
      title: "Change",
      cell: (row) => (
        <div class="evidence-kind">
          <Badge tone={row.is_anomaly ? "bad" : "neutral"}>
            {EVIDENCE_TITLES[row.kind]}
            {!row.is_anomaly && (row.is_daily ? " (as yesterday)" : " (minor)")}
          </Badge>
          {row.start && <div class="muted">since {formatTime(row.start)}</div>}
        </div>
      ),
    },
    { title: "Subject", kind: "wide", cell: subject },
    { title: "Expected", kind: "number", cell: ({ kind, expected }) => formatMeasure(kind, expected) },
    {
      title: "Observed",
      kind: "number",
      cell: ({ kind, observed }) => <strong>{formatMeasure(kind, observed)}</strong>,
    },
    {
      title: "Examples",
      cell: (row) => (
        <Examples
          traceId={row.example_trace_id}
          logs={row.kind === "error_logs" && { service, pattern: loggedPart(row.subject) }}
        />
      ),
    },
  ];
  return (
    <Panel
      title={service}
      note={
        (isPeer || isCause) && (
          <>
            {isPeer && <Badge>Database, broker or outside host</Badge>}{" "}
            {isCause && <Badge tone="bad">Likely cause</Badge>}
          </>
        )
      }
      actions={
        <>
          <span class="muted" title="Each point is a doubling of latency or errors">
            Score {score.toFixed(1)}
          </span>
          {!isPeer && <a href={serviceLink(service)}>Open the service</a>}
          {isPeer && service !== OVERFLOW && <a href={peerLink(service)}>Find its calls</a>}
        </>
      }
    >
      <div class="evidence">
        <Table name={`Evidence for ${service}`} columns={columns} rows={evidence} />
      </div>
      {isPeer && (
        <p class="footnote">
          It sends no spans, so its callers measured these values. A duration is that of the whole call, including the
          network.
        </p>
      )}
    </Panel>
  );
}

const REPEATED_COLUMNS: Column<RepeatedCall>[] = [
  { title: "Caller", isSecondary: true, cell: (call) => `${call.parent_service}: ${call.parent_operation}` },
  {
    title: "Call",
    kind: "wide",
    cell: (call) => (
      <>
        {call.service}: {call.operation} {call.is_new && <Badge tone="warning">new</Badge>}
      </>
    ),
  },
  numberColumn("Most per span", (call) => call.calls_max),
  numberColumn("Total time", (call) => call.total_ms, formatDuration),
  { title: "Examples", cell: (call) => <Examples traceId={call.example_trace_id} /> },
];
