// The status, logs, attributes and events of one span.
import type { ComponentChildren } from "preact";
import type { Attributes, DroppedCounts } from "../../api/traces";
import { IconButton, LinkButton } from "../../components/controls";
import { Properties } from "../../components/display";
import { Panel } from "../../components/layout";
import { StackTrace } from "../../components/StackTrace";
import { Notice } from "../../components/states";
import { failureText } from "../../model/errors";
import { formatDuration, plural } from "../../model/format";
import type { Params } from "../../model/params";
import { isStackTrace } from "../../model/stack";
import { parseUnixNano, toMillis } from "../../model/time";
import { attributeLink, serviceLink, traceLink, traceSearchLink } from "../../state/links";
import { covering } from "../../state/range";
import { navigate, replaceParams, viewLink } from "../../state/router";
import { TraceLogs } from "./TraceLogs";
import { hasFailed, type SpanNode, type TraceTree } from "./tree";

export function SpanDetails({ node, tree }: { node: SpanNode; tree: TraceTree }) {
  const { span } = node;
  const period = covering(tree.range);
  const sinceStart = (time: string) => formatDuration(toMillis(parseUnixNano(time) - parseUnixNano(span.start)));
  const events = [
    ...span.events.map((event) => ({ ...event, title: "Event" })),
    ...(span.logged_exceptions ?? []).map((record) => ({ ...record, title: "Log record" })),
  ];
  return (
    <Panel
      title="Span"
      note={<code>{span.span_id}</code>}
      actions={<IconButton icon="close" label="Close the span" onClick={() => replaceParams({ span: "" })} />}
    >
      <div class="scroll inspector">
        <p>
          <strong>{span.name}</strong>
          <br />
          <span class="muted">
            {formatDuration(span.duration_ms)} · starts at {formatDuration(node.offsetMs)} · {span.kind}
          </span>
        </p>
        <div class="row">
          <LinkButton icon="services" href={serviceLink(span.service, period)}>
            <span class="truncate">{span.service}</span>
          </LinkButton>
          <LinkButton icon="traces" href={traceSearchLink({ service: span.service, operation: span.name }, period)}>
            Same operation
          </LinkButton>
          <LinkButton icon="search" href={viewLink({ zoom: node.key })}>
            Zoom
          </LinkButton>
        </div>
        {hasFailed(node) && <Notice tone="bad">{failureText(span) || "The span failed."}</Notice>}
        {span.dropped && <Dropped {...span.dropped} />}
        <SearchableAttributes title="Attributes" scope="span" values={span.attributes} period={period} />
        {events.map(({ title, name, time, attributes }) => (
          <>
            <h3>
              {title}: {name} <span class="muted">after {sinceStart(time)}</span>
            </h3>
            <AttributeList values={attributes} />
          </>
        ))}
        <h3>Logs</h3>
        <div class="bounded" tabIndex={0}>
          <TraceLogs ids={{ trace_id: span.trace_id, span_id: span.span_id }} range={tree.range} />
        </div>
        {span.links.map(({ trace_id: traceId, span_id: spanId, attributes }) => (
          <>
            <h3>
              Link: <a href={traceLink(traceId, spanId)}>span {spanId}</a>
            </h3>
            <Properties values={attributes} />
          </>
        ))}
        <SearchableAttributes title="Resource" scope="resource" values={span.resource} period={period} />
      </div>
    </Panel>
  );
}

function Dropped({ attributes, events, links }: DroppedCounts) {
  const counts = { attribute: attributes, event: events, link: links };
  const parts = Object.entries(counts).flatMap(([noun, count]) => (count ? [plural(count, noun)] : []));
  return <Notice tone="warning">The sender dropped {new Intl.ListFormat("en-GB").format(parts)} of this span.</Notice>;
}

interface AttributesProps {
  title: string;
  scope: "span" | "resource";
  values: Attributes;
  period: Params;
}

function SearchableAttributes({ title, scope, values, period }: AttributesProps) {
  function searchButton(key: string, value: unknown) {
    const link = attributeLink(scope, key, value, period);
    return link && <IconButton icon="search" label={`Find traces with this ${key}`} onClick={() => navigate(link)} />;
  }
  return Object.keys(values).length === 0 ? null : (
    <>
      <h3>{title}</h3>
      <AttributeList values={values} actions={searchButton} />
    </>
  );
}

interface AttributeListProps {
  values: Attributes;
  actions?(key: string, value: unknown): ComponentChildren;
}

/** Stack traces come last, so that they do not push the other attributes out of view. */
function AttributeList({ values, actions }: AttributeListProps) {
  const entries = Object.entries(values);
  const stacks = entries.filter(([, value]) => typeof value === "string" && isStackTrace(value));
  return (
    <>
      <Properties values={Object.fromEntries(entries.filter((entry) => !stacks.includes(entry)))} actions={actions} />
      {stacks.map(([key, text]) => (
        <div class="stack-attribute bounded" tabIndex={0}>
          <code>{key}</code>
          <StackTrace text={String(text)} />
        </div>
      ))}
    </>
  );
}
