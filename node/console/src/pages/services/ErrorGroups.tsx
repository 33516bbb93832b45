// Failed spans and error logs, grouped by message.
import { errorGroups, type ErrorGroup } from "../../api/services";
import { SearchBox, Select, type Option } from "../../components/controls";
import { Badge } from "../../components/display";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { PatternText } from "../../components/text";
import { formatTime, plural } from "../../model/format";
import { serviceLink } from "../../state/links";
import { range } from "../../state/range";
import { param, setParams, submitParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { ErrorDetails } from "./ErrorDetails";
import { Examples } from "./Examples";
import { findFaults, type Fault } from "./faults";

const SOURCES: Option[] = [
  ["", "Spans and logs"],
  ["span", "Spans"],
  ["log", "Logs"],
];

const COLUMNS: Column<Fault>[] = [
  numberColumn("Count", ({ lead }) => lead.count),
  {
    title: "Service",
    cell: ({ lead: { service } }) => <a href={serviceLink(service)}>{service}</a>,
    order: ({ lead }) => lead.service,
  },
  secondary({ title: "Source", cell: ({ lead }) => <Badge>{lead.source}</Badge> }),
  {
    title: "Error",
    kind: "wide",
    cell: ({ lead, related }) => (
      <>
        <Description {...lead} />
        {related.length > 0 && <Related key={lead.id} groups={related} />}
      </>
    ),
  },
  secondary({
    title: "First seen",
    cell: ({ lead }) => formatTime(lead.first_seen),
    order: ({ lead }) => lead.first_seen,
  }),
  secondary({
    title: "Last seen",
    cell: ({ lead }) => formatTime(lead.last_seen),
    order: ({ lead }) => lead.last_seen,
  }),
  {
    title: "Examples",
    cell: ({
      lead: {
        service,
        source,
        pattern,
        example_trace_ids: [traceId],
      },
    }) => <Examples traceId={traceId} logs={source === "log" && { service, pattern }} />,
  },
];

function Related({ groups }: { groups: ErrorGroup[] }) {
  const services = [...new Set(groups.map(({ service }) => service))];
  return (
    <details class="related-errors">
      <summary>
        {plural(groups.length, "more group")} in the same traces: {services.join(", ")}
      </summary>
      <ul>
        {groups.map((group) => (
          <li>
            <span class="muted">
              {plural(group.count, group.source)} in {group.service}:
            </span>{" "}
            <Description {...group} />
          </li>
        ))}
      </ul>
    </details>
  );
}

/** The exception message and the root cause are those of the group's latest error. */
function Description({ id, exception_type: type, pattern, message, exception_message, root_cause }: ErrorGroup) {
  const detail = (label: string, text: string | null) =>
    text && (
      <div class="error-detail" title={text}>
        <span class="muted">{label}:</span> <code>{text}</code>
      </div>
    );
  return (
    <>
      <a href={viewLink({ group: id })} title={message}>
        {type && !pattern.startsWith(type) && <strong>{type}: </strong>}
        <PatternText pattern={pattern || "(no message)"} />
      </a>
      {detail("Exception", exception_message)}
      {detail("Root cause", root_cause)}
    </>
  );
}

export function ErrorGroups({ service = "" }: { service?: string }) {
  const result = useQuery(errorGroups(range.value, { service, source: param("source"), q: param("text") }));
  const { total = 0, total_groups: groupCount = 0, groups = [] } = result.data ?? {};
  const opened = groups.find(({ id }) => id === param("group"));
  const filters = (
    <>
      <SearchBox label="Search errors" value={param("text")} onSubmit={(text) => submitParams({ text })} />
      <Select label="Source" value={param("source")} options={SOURCES} onChange={(source) => setParams({ source })} />
    </>
  );
  return (
    <Panel
      title="Error groups"
      note={total > 0 && `${plural(total, "error")} in ${plural(groupCount, "group")}`}
      actions={filters}
    >
      <Result of={result}>
        {() => (
          <Table name="Errors" columns={COLUMNS} rows={findFaults(groups)} empty={<Empty title="No errors match" />} />
        )}
      </Result>
      {groupCount > groups.length && <p class="footnote">Showing the {groups.length} most frequent groups.</p>}
      {opened && <ErrorDetails group={opened} onClose={() => setParams({ group: "" })} />}
    </Panel>
  );
}
