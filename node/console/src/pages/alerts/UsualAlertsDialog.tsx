// Creates the usual alerts of a service in one step, and the tenant's first destination with them.
import { useMemo, useRef, useState } from "preact/hooks";
import { all, map, type Query } from "../../api/http";
import { rangeQuery } from "../../api/metrics";
import {
  deleteDestination,
  listDestinations,
  putDestination,
  recipients,
  testDestination,
} from "../../api/notifications";
import { isEditable, ruleGroups } from "../../api/rules";
import { serviceStatistics } from "../../api/services";
import { CheckboxField, FormDialog, TextField } from "../../components/forms";
import { Icon } from "../../components/Icon";
import { Dialog } from "../../components/layout";
import { Notice, Result } from "../../components/states";
import { extremes } from "../../model/alert";
import { formatDuration, formatPercent, optional, plural } from "../../model/format";
import { fixedGrid } from "../../model/series";
import { errorRatio, latencyQuantile, sumRequests } from "../../model/statistics";
import { endingAt, HOUR, MINUTE, SECOND } from "../../model/time";
import {
  FAILURES_MIN,
  LATENCY_QUANTILE,
  parseUsualRule,
  suggestErrorPercent,
  suggestIdleMinutes,
  suggestLatencyMs,
  USUAL_KINDS,
  USUAL_RANGE,
  usualName,
  type UsualKind,
} from "../../model/usual";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { channelOfUrl } from "./channel";
import { NoDestination } from "./NoDestination";
import { saveUsualAlert, UsualThreshold, type SavedRule } from "./UsualAlertEditor";

const HISTORY = 6 * HOUR;
const NEW_SERVICE_HISTORY = 15 * MINUTE;

const TEXTS: Record<UsualKind, { title: string; note: string }> = {
  errors: { title: "Errors", note: `Of the requests in 5 min, if at least ${FAILURES_MIN} fail.` },
  latency: { title: "Latency", note: "For 5 min in a row." },
  traffic: { title: "No traffic", note: "It keeps firing until requests return." },
  anomaly: { title: "Anomaly", note: "Errors, latency or calls differ clearly from the time before." },
};

export function AddAlertsButton({ service }: { service: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button class="button" onClick={() => setOpen(true)}>
        <Icon name="bell" />
        Add alerts
      </button>
      {isOpen && <UsualAlertsDialog service={service} onClose={() => setOpen(false)} />}
    </>
  );
}

interface Situation {
  thresholds: Record<UsualKind, number>;
  latest: Partial<Record<UsualKind, string>>;
  hasStatistics: boolean;
  existing: UsualKind[];
  /** Those of them that were made in the console. */
  saved: Partial<Record<UsualKind, SavedRule>>;
  asksForDestination: boolean;
}

function loadSituation(service: string): Query<Situation> {
  const now = Date.now();
  const grid = fixedGrid(endingAt(now - (now % MINUTE), HISTORY), MINUTE);
  const parts = all(
    rangeQuery(errorRatio(service, USUAL_RANGE), grid),
    rangeQuery(latencyQuantile(service, LATENCY_QUANTILE, USUAL_RANGE), grid),
    rangeQuery(sumRequests(service, "calls", "increase", "[1m]"), grid),
    serviceStatistics(endingAt(now, NEW_SERVICE_HISTORY), service),
    ruleGroups,
    recipients,
    listDestinations(),
  );
  return map(parts, ([errors, latency, traffic, { services }, groups, { isNobody }, { isAdmin }]) => {
    // A new service has no stored statistics, but the endpoint scans its spans.
    const hasStatistics = traffic.series.length > 0;
    const scannedMs = services[0]?.requests.latency?.p95_ms;
    const ratios = extremes(errors, ">");
    const seconds = hasStatistics || !scannedMs ? extremes(latency, ">") : [scannedMs / SECOND];
    const names = new Set(groups.flatMap(({ rules }) => rules.map(({ name }) => name)));
    const saved = USUAL_KINDS.flatMap((kind) => {
      const group = groups.find((group) => isEditable(group) && group.name === usualName(kind, service));
      return group?.rules.map((rule) => [kind, { rule, version: group.version }]) ?? [];
    });
    return {
      saved: Object.fromEntries(saved),
      thresholds: {
        errors: suggestErrorPercent(ratios),
        latency: suggestLatencyMs(seconds),
        traffic: suggestIdleMinutes(traffic.series[0]?.values ?? []),
        anomaly: 0,
      },
      latest: {
        errors: ratios.length > 0 ? optional(ratios.at(-1), formatPercent) : undefined,
        latency: seconds.length > 0 ? optional(seconds.at(-1), (value) => formatDuration(value * SECOND)) : undefined,
      },
      hasStatistics,
      existing: USUAL_KINDS.filter((kind) => names.has(usualName(kind, service))),
      asksForDestination: isNobody && isAdmin,
    };
  });
}

interface DialogProps {
  service: string;
  onClose(): void;
}

function UsualAlertsDialog({ service, onClose }: DialogProps) {
  const result = useQuery(useMemo(() => loadSituation(service), [service]));
  if (result.data) return <UsualAlertsForm service={service} situation={result.data} onClose={onClose} />;
  return (
    <Dialog title={`Alerts for ${service}`} onClose={onClose}>
      <div class="form dialog-form">
        <Result of={result}>{() => null}</Result>
      </div>
    </Dialog>
  );
}

interface Choice {
  kind: UsualKind;
  isChecked: boolean;
  threshold: string;
}

function UsualAlertsForm({ service, situation, onClose }: DialogProps & { situation: Situation }) {
  const { thresholds, existing, saved, hasStatistics, asksForDestination } = situation;
  const [choices, setChoices] = useState(() =>
    USUAL_KINDS.map((kind): Choice => ({
      kind,
      isChecked: !existing.includes(kind),
      threshold: `${savedThreshold(saved[kind]) ?? thresholds[kind]}`,
    })),
  );
  const [url, setUrl] = useState("");
  // The form can be submitted again if its URL fails, and its own saves must not count as conflicts.
  const written = useRef(new Set<UsualKind>());

  async function submit() {
    const chosen = choices.filter(({ isChecked }) => isChecked);
    if (chosen.length === 0) throw new Error("Select at least one alert.");
    for (const { kind, threshold } of chosen) {
      const previous = saved[kind];
      const version = written.current.has(kind) ? undefined : previous?.version;
      await saveUsualAlert({ kind, service, threshold: Number(threshold) }, previous && { ...previous, version });
      written.current.add(kind);
    }
    const outcome =
      url.trim() &&
      (await addDestination(url).catch((error: Error) => {
        throw new Error(`The alerts are saved, but the URL is not: ${error.message}`);
      }));
    return (
      <>
        <p>
          Saved{" "}
          <a href={pageLink("alerts", { tab: "rules", label: `service_name=${service}` })}>
            {plural(chosen.length, "alert")}
          </a>{" "}
          for {service}.
        </p>
        {outcome && <p>Test: {outcome}</p>}
      </>
    );
  }
  return (
    <FormDialog title={`Alerts for ${service}`} action="Create" onSubmit={submit} onClose={onClose}>
      {choices.map((choice, index) => (
        <ChoiceRow choice={choice} situation={situation} onChange={(next) => setChoices(choices.with(index, next))} />
      ))}
      {!hasStatistics && (
        <Notice tone="info">
          This service has no recent statistics of requests, on which the first three alerts depend. They are stored
          about two minutes after the spans, unless <code>statistics.interval</code> is 0.
        </Notice>
      )}
      {asksForDestination ? <FirstDestination url={url} onChange={setUrl} /> : <NoDestination isInForm />}
    </FormDialog>
  );
}

function savedThreshold(saved?: SavedRule): number | undefined {
  return saved && parseUsualRule(saved.rule)?.threshold;
}

/** Keeps the destination only if it accepts a test message, and returns the server's account of that. */
async function addDestination(url: string): Promise<string> {
  const channel = channelOfUrl(url);
  await putDestination(channel.type, { channel, replace: false });
  try {
    return await testDestination(channel.type);
  } catch (error) {
    await deleteDestination(channel.type);
    throw error;
  }
}

interface ChoiceRowProps {
  choice: Choice;
  situation: Situation;
  onChange(choice: Choice): void;
}

function ChoiceRow({ choice, situation: { latest, existing, saved }, onChange }: ChoiceRowProps) {
  const { kind, isChecked, threshold } = choice;
  const { title, note } = TEXTS[kind];
  return (
    <div class="usual-alert" role="group" aria-label={title}>
      <div>
        <CheckboxField
          label={title}
          isChecked={isChecked}
          onChange={(isChecked) => onChange({ ...choice, isChecked })}
        />
        <small>
          {note} {latest[kind] && `Latest: ${latest[kind]}. `}
          {existing.includes(kind) && (
            <strong>
              {savedThreshold(saved[kind]) === undefined
                ? "It exists with another query; select it to replace it."
                : "It exists; select it to change it."}
            </strong>
          )}
        </small>
      </div>
      <UsualThreshold
        kind={kind}
        value={threshold}
        isDisabled={!isChecked}
        onChange={(threshold) => onChange({ ...choice, threshold })}
      />
    </div>
  );
}

function FirstDestination({ url, onChange }: { url: string; onChange(url: string): void }) {
  return (
    <>
      <TextField
        label="Notify this Slack or webhook URL"
        type="url"
        placeholder="https://hooks.slack.com/services/…"
        value={url}
        onChange={onChange}
        isOptional
        autofocus
      />
      <p class="muted">
        It gets a test message now, and then all alerts. Without it, alerts reach nobody, unless you{" "}
        <a href={pageLink("alerts", { tab: "destinations", add: "email" })} target="_blank">
          set up email
        </a>
        .
      </p>
    </>
  );
}
