// Draws the calls between services.
import { useMemo, useRef } from "preact/hooks";
import type { Dependency, Service, SpanStatistics } from "../../api/services";
import { Toggle } from "../../components/controls";
import { Panel } from "../../components/layout";
import { useSize } from "../../components/useSize";
import { formatCount, formatDuration, formatPercent, formatRate, optional, plural } from "../../model/format";
import { serviceLink } from "../../state/links";
import { param, replaceParams } from "../../state/router";
import { layOut, type ServiceGraph } from "./graph";
import { errorRatio, isFailing } from "./health";

/** A larger map is unreadable, and its layout blocks the page. */
const SERVICES_MAX = 80;
const DEPENDENCIES_MAX = 80;

/** The share of the window's height that a fitted map can take. */
const HEIGHT_SHARE_MAX = 0.78;

/** The caller that the API reports for requests without a parent span. */
const USER = "user";

export function ServiceMap({ services, dependencies }: { services: Service[]; dependencies: Dependency[] }) {
  const { width, height, isCompact, nodes, edges } = useMemo(() => {
    const busiest = new Set(dependencies.toSorted((a, b) => b.calls - a.calls).slice(0, DEPENDENCIES_MAX));
    const names = services.slice(0, SERVICES_MAX).map(({ name }) => name);
    return layOut(
      names,
      dependencies.filter((dependency) => busiest.has(dependency)),
    );
  }, [services, dependencies]);
  const frame = useRef<HTMLDivElement>(null);
  const fit = Math.min(1, useSize(frame).width / width, (HEIGHT_SHARE_MAX * innerHeight) / height);
  const isActualSize = param("map") === "actual";
  const isTruncated = services.length > SERVICES_MAX || dependencies.length > DEPENDENCIES_MAX;
  return (
    <Panel
      title="Service map"
      actions={
        fit < 1 && (
          <Toggle isOn={isActualSize} onChange={(isOn) => replaceParams({ map: isOn ? "actual" : "" })}>
            Actual size
          </Toggle>
        )
      }
      note={isTruncated ? "Only the busiest services and calls are shown." : "Red marks at least 1% errors."}
    >
      <div ref={frame} class="scroll">
        <div
          class="service-map"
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
          {nodes.map((node) => (
            <Node {...node} requests={services.find((service) => service.name === node.name)?.requests} />
          ))}
        </div>
      </div>
    </Panel>
  );
}

function Edge({ dependency: { client, server, calls, errors, rate }, path, label }: ServiceGraph["edges"][number]) {
  return (
    <g class="map-edge" role="img" data-failing={isFailing({ count: calls, errors })}>
      <title>{`${client} to ${server}: ${plural(calls, "call")}, ${formatCount(errors)} failed`}</title>
      <path d={path} marker-end="url(#arrow)" />
      <text x={label.x} y={label.y - 5}>
        {formatRate(rate)}
      </text>
    </g>
  );
}

function Node({ name, x, y, width, height, requests }: ServiceGraph["nodes"][number] & { requests?: SpanStatistics }) {
  const style = { left: `${x}px`, top: `${y}px`, width: `${width}px`, height: `${height}px` };
  if (name === USER && !requests)
    return (
      <span class="map-node external" style={style}>
        External callers
      </span>
    );
  return (
    <a class="map-node" href={serviceLink(name)} style={style} data-failing={requests && isFailing(requests)}>
      <strong class="truncate" title={name}>
        {name}
      </strong>
      {requests && (
        <small class="truncate">
          {formatPercent(errorRatio(requests))} errors · p95 {optional(requests.latency?.p95_ms, formatDuration)}
        </small>
      )}
    </a>
  );
}
