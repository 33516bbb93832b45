// Draws the calls between services and their peers.
import { useMemo, useRef } from "preact/hooks";
import type { Service, SpanStatistics } from "../../api/services";
import { Toggle } from "../../components/controls";
import { Icon } from "../../components/Icon";
import { Panel } from "../../components/layout";
import { numberColumn, Table, type Column } from "../../components/Table";
import { useSize } from "../../components/useSize";
import { formatCount, formatDuration, formatPercent, formatRate, optional, plural } from "../../model/format";
import { peerLink, serviceLink } from "../../state/links";
import { param, replaceParams } from "../../state/router";
import { layOut, type ServiceGraph } from "./graph";
import { errorRatio, isFailing } from "./health";
import { ErrorRatio } from "./ServiceTable";
import { createNode, PEER_TITLES, type MapEdge, type MapNode, type Topology } from "./topology";

/** A larger map is unreadable, and its layout blocks the page. */
const SERVICES_MAX = 80;
const EDGES_MAX = 80;

/** The share of the window's height that a fitted map can take. */
const HEIGHT_SHARE_MAX = 0.78;

/** In a narrower frame, a list of the calls replaces a map that would shrink below `READABLE_ZOOM_MIN`. */
const NARROW_PIXELS = 600;
const READABLE_ZOOM_MIN = 0.75;

export function ServiceMap({ services, topology }: { services: Service[]; topology: Topology }) {
  const { width, height, isCompact, nodes, edges } = useMemo(() => {
    const busiest = new Set(topology.edges.toSorted((a, b) => b.calls - a.calls).slice(0, EDGES_MAX));
    return layOut(
      services.slice(0, SERVICES_MAX).map(({ name }) => createNode("service", name)),
      topology.edges.filter((edge) => busiest.has(edge)),
    );
  }, [services, topology]);
  const frame = useRef<HTMLDivElement>(null);
  const frameWidth = useSize(frame).width;
  const fit = Math.min(1, frameWidth / width, (HEIGHT_SHARE_MAX * innerHeight) / height);
  const isActualSize = param("map") === "actual";
  const prefersList = frameWidth > 0 && frameWidth < NARROW_PIXELS && fit < READABLE_ZOOM_MIN && edges.length > 0;
  const isList = prefersList && !isActualSize;
  const isTruncated = services.length > SERVICES_MAX || topology.edges.length > EDGES_MAX;
  const notes = [
    isTruncated && "Only the busiest services and calls are shown.",
    topology.hasFoldedPeers && "Rarely called peers are folded into one node per kind; the Peers table lists them.",
    "Red marks at least 1% errors.",
    !isList && edges.some(({ edge }) => edge.isMessage) && "Dashed arrows are messages.",
  ];
  const requestsOf = ({ kind, name }: MapNode) =>
    kind === "service" ? services.find((service) => service.name === name)?.requests : undefined;
  return (
    <Panel
      title="Service map"
      actions={
        fit < 1 && (
          <Toggle isOn={isActualSize} onChange={(isOn) => replaceParams({ map: isOn ? "actual" : "" })}>
            {prefersList ? "Show as a map" : "Actual size"}
          </Toggle>
        )
      }
      note={notes.filter(Boolean).join(" ")}
    >
      <div ref={frame} class="scroll">
        {isList && <Calls edges={edges.map(({ edge }) => edge)} />}
        <div
          class="service-map"
          hidden={isList}
          data-compact={isCompact}
          style={{ zoom: isActualSize ? 1 : fit, width: `${width}px`, height: `${height}px` }}
        >
          <svg width={width} height={height}>
            <marker
              id="arrow"
              markerWidth="8"
              markerHeight="8"
              refX="7"
              refY="4"
              orient="auto"
              markerUnits="userSpaceOnUse"
            >
              <path d="M0 .5 8 4 0 7.5z" />
            </marker>
            {edges.map((edge) => (
              <Edge {...edge} />
            ))}
          </svg>
          {nodes.map((placed) => (
            <Node {...placed} requests={requestsOf(placed.node)} />
          ))}
        </div>
      </div>
    </Panel>
  );
}

/** The calls that fail most often come first. */
function Calls({ edges }: { edges: MapEdge[] }) {
  const outcomes = ({ calls, errors }: MapEdge) => ({ count: calls, errors });
  const columns: Column<MapEdge>[] = [
    {
      title: "Call",
      kind: "wide",
      cell: ({ from, to, isMessage }) => (
        <p>
          <NodeName {...from} /> → <NodeName {...to} /> {isMessage && <small>messages</small>}
        </p>
      ),
    },
    numberColumn("Rate", ({ rate }) => rate, formatRate),
    {
      ...numberColumn<MapEdge>("Errors", (edge) => errorRatio(outcomes(edge))),
      cell: (edge) => <ErrorRatio of={outcomes(edge)} />,
    },
  ];
  const rows = edges.toSorted((a, b) => errorRatio(outcomes(b)) - errorRatio(outcomes(a)) || b.calls - a.calls);
  return <Table name="Calls" columns={columns} rows={rows} pageSize={10} />;
}

function NodeName({ name, kind, isGroup }: MapNode) {
  if (kind === "user") return <>External callers</>;
  return isGroup ? <>{name}</> : <a href={kind === "service" ? serviceLink(name) : peerLink(name, kind)}>{name}</a>;
}

function Edge({ edge: { from, to, isMessage, calls, errors, rate }, path, label }: ServiceGraph["edges"][number]) {
  const count = plural(calls, isMessage ? "message" : "call");
  return (
    <g class="map-edge" role="img" data-message={isMessage} data-failing={isFailing({ count: calls, errors })}>
      <title>{`${from.name} to ${to.name}: ${count}, ${formatCount(errors)} failed`}</title>
      <path d={path} marker-end="url(#arrow)" />
      <text x={label.x} y={label.y - 4}>
        {formatRate(rate)}
      </text>
    </g>
  );
}

function Node({ node, x, y, width, height, requests }: ServiceGraph["nodes"][number] & { requests?: SpanStatistics }) {
  const style = { left: `${x}px`, top: `${y}px`, width: `${width}px`, height: `${height}px` };
  const { name, kind, isGroup, calls, errors } = node;
  if (kind === "user")
    return (
      <span class="map-node external" style={style}>
        External callers
      </span>
    );

  // A service without requests, such as a database that sends only logs, is known by its callers' spans too.
  const isKnownByCallers = calls > 0 && !requests?.count;
  const outcomes = isKnownByCallers ? { count: calls, errors } : requests;
  const summary = isKnownByCallers
    ? `${formatCount(errors)} of ${plural(calls, "call")} failed`
    : requests &&
      `${formatPercent(errorRatio(requests))} errors · p95 ${optional(requests.latency?.p95_ms, formatDuration)}`;
  const shared = { class: "map-node", style, "data-kind": kind, "data-failing": outcomes && isFailing(outcomes) };
  const title = kind === "service" ? name : `${PEER_TITLES[kind]}: ${name}, ${summary}`;
  const content = (
    <>
      <strong class="truncate">
        {kind !== "service" && <Icon name={kind} />}
        {name}
      </strong>
      {summary && <small class="truncate">{summary}</small>}
    </>
  );
  return isGroup ? (
    <span {...shared} title={summary}>
      {content}
    </span>
  ) : (
    <a {...shared} title={title} href={kind === "service" ? serviceLink(name) : peerLink(name, kind)}>
      {content}
    </a>
  );
}
