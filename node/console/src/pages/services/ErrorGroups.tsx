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
import { param, setParams, submitParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Examples } from "./Examples";

const SOURCES: Option[] = [
  ["", "Spans and logs"],
  ["span", "Spans"],
  ["log", "Logs"],
];

const COLUMNS: Column<ErrorGroup>[] = [
  numberColumn("Count", ({ count }) => count),
  {
    title: "Service",
    cell: ({ service }) => <a href={serviceLink(service)}>{service}</a>,
    order: ({ service }) => service,
  },
  secondary({ title: "Source", cell: ({ source }) => <Badge>{source}</Badge> }),
  {
    title: "Error",
    kind: "wide",
    cell: (group) => <Description {...group} />,
  },
  secondary({ title: "First seen", cell: (group) => formatTime(group.first_seen), order: (group) => group.first_seen }),
  secondary({ title: "Last seen", cell: (group) => formatTime(group.last_seen), order: (group) => group.last_seen }),
  {
    title: "Examples",
    cell: ({ service, source, pattern, example_trace_ids: [traceId] }) => (
      <Examples traceId={traceId} logs={source === "log" && { service, pattern }} />
    ),
  },
];

/** The exception message and the root cause are those of the group's latest error. */
function Description({ exception_type: type, pattern, message, exception_message, root_cause }: ErrorGroup) {
  const detail = (label: string, text: string | null) =>
    text && (
      <div class="error-detail" title={text}>
        <span class="muted">{label}:</span> <code>{text}</code>
      </div>
    );
  return (
    <>
      <span title={message}>
        {type && !pattern.startsWith(type) && <strong>{type}: </strong>}
        <PatternText pattern={pattern} />
      </span>
      {detail("Exception", exception_message)}
      {detail("Root cause", root_cause)}
    </>
  );
}

export function ErrorGroups({ service = "" }: { service?: string }) {
  const result = useQuery(errorGroups(range.value, { service, source: param("source"), q: param("text") }));
  const { total = 0, total_groups: groupCount = 0, groups = [] } = result.data ?? {};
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
        {() => <Table name="Errors" columns={COLUMNS} rows={groups} empty={<Empty title="No errors match" />} />}
      </Result>
      {groupCount > groups.length && <p class="footnote">Showing the {groups.length} most frequent groups.</p>}
    </Panel>
  );
}
