// What is wrong with the telemetry of each service, and the settings that fix it.
import type { DoctorReport, Finding } from "../../api/doctor";
import { Chip, CopyButton } from "../../components/controls";
import { Badge } from "../../components/display";
import { Page, Panel } from "../../components/layout";
import { EmptyRange, Notice, Result } from "../../components/states";
import { TimeControls } from "../../components/TimeControls";
import { formatCount, formatTime, plural } from "../../model/format";
import { logsLink, serviceLink, traceSearchLink } from "../../state/links";
import { pageLink, param, setParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { problemsInRange } from "./ProblemHint";
import { describeCount, PROBLEMS, splitSettings, type Signal } from "./problems";

/** The number of services that are shown until the user asks for all. */
const SERVICES_DEFAULT = 50;

const SIGNAL_LINKS: Record<Signal, { title: string; link(service: string): string }> = {
  traces: { title: "Traces", link: (service) => traceSearchLink({ service }) },
  logs: { title: "Logs", link: (service) => logsLink({ service_name: service }) },
  metrics: { title: "Metrics", link: (service) => pageLink("metrics", { service }) },
};

export function SendersPage() {
  const service = param("service");
  const result = useQuery(problemsInRange(service));
  return (
    <Page title="Senders" actions={<TimeControls />}>
      <div class="row">
        {service && <Chip text={`service=${service}`} onRemove={() => setParams({ service: "" })} />}
      </div>
      <Result of={result}>{(report) => <Report {...report} isPartial={result.warnings.length > 0} />}</Result>
    </Page>
  );
}

function Report({ services: examined, findings, isPartial }: DoctorReport & { isPartial: boolean }) {
  if (examined === 0) return <EmptyRange title="No telemetry to examine" />;
  if (findings.length === 0)
    return (
      <Notice tone={isPartial ? "neutral" : "good"}>
        <strong>No problems found in {plural(examined, "service")}.</strong> oteld checked rejected requests and the
        newest telemetry for colliding writers, missing service names, clock skew, ids in span names and dropped
        attributes.
      </Notice>
    );

  const services = [...new Set(findings.map(({ service }) => service))];
  const shown = param("more") ? services : services.slice(0, SERVICES_DEFAULT);
  return (
    <div class="stack">
      <p class="muted">
        {plural(findings.length, "problem")} in {formatCount(services.length)} of {plural(examined, "service")}. A
        problem that you have fixed disappears once it is older than the time range, or sooner.
      </p>
      {shown.map((service) => (
        <Sender key={service} service={service} findings={findings.filter((finding) => finding.service === service)} />
      ))}
      {shown.length < services.length && (
        <p class="footnote">
          Showing {formatCount(shown.length)} of {plural(services.length, "service")}
          <a class="button" href={viewLink({ more: 1 })}>
            Show all
          </a>
        </p>
      )}
    </div>
  );
}

function Sender({ service, findings }: { service: string; findings: Finding[] }) {
  const signals = new Set(findings.flatMap(({ problem }) => PROBLEMS[problem].signals));
  const links = service && (
    <>
      {[...signals].map((signal) => (
        <a href={SIGNAL_LINKS[signal].link(service)}>{SIGNAL_LINKS[signal].title}</a>
      ))}
      <a href={serviceLink(service)}>Open the service</a>
    </>
  );
  return (
    <Panel title={service || "Unidentified senders"} actions={<span class="sender-links">{links}</span>}>
      <ul>
        {findings.map((finding) => (
          <Problem {...finding} />
        ))}
      </ul>
    </Panel>
  );
}

function Problem(finding: Finding) {
  const { problem, sdk, last_seen: lastSeen, example, remedy } = finding;
  const facts = [sdk && `SDK: ${sdk}`, describeCount(finding), `last seen ${formatTime(lastSeen)}`];
  return (
    <li class="problem">
      <div class="row">
        <Badge tone={problem === "rejected_data" ? "bad" : "warning"}>{PROBLEMS[problem].title}</Badge>
        <span class="muted">{facts.filter(Boolean).join(" · ")}</span>
      </div>
      <dl>
        <dt>Example</dt>
        <dd>{example}</dd>
        <dt>Effect</dt>
        <dd>{PROBLEMS[problem].effect}</dd>
        <dt>Remedy</dt>
        <dd>{splitSettings(remedy).map((part, index) => (index % 2 ? <Setting text={part} /> : part))}</dd>
      </dl>
    </li>
  );
}

function Setting({ text }: { text: string }) {
  return (
    <span class="setting">
      <code>{text}</code>
      <CopyButton label={`Copy ${text}`} text={text} />
    </span>
  );
}
