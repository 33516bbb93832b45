// Marks the deploys of a service on a chart.
import { map } from "../../api/http";
import { afterPrimary } from "../../api/schedule";
import { serviceDeploys } from "../../api/versions";
import type { Deploy } from "../../model/deploys";
import { formatTime } from "../../model/format";
import { range } from "../../state/range";
import { useQuery } from "../../state/useQuery";

const LABEL_PIXELS_MAX = 120;

interface DeployMarkersProps {
  service: string;
  /** The area within the axes. */
  plot: HTMLElement;
  /** Returns the distance of a time from the left edge of `plot`, in pixels. */
  position(time: number): number;
}

/** Shows nothing if the deploys cannot be loaded: the chart is still correct. */
export function DeployMarkers({ service, plot, position }: DeployMarkersProps) {
  const { data } = useQuery(
    afterPrimary(map(serviceDeploys(service, range.value), (deploys) => ({ service, deploys }))),
  );
  const { offsetLeft, offsetTop, clientWidth, clientHeight } = plot;
  // The deploys of the previous service remain while those of the next load.
  const markers = (data?.service === service ? data.deploys : [])
    .map((deploy) => ({ deploy, x: position(deploy.time) }))
    .filter(({ x }) => x >= 0 && x <= clientWidth);
  return (
    <>
      {markers.map(({ deploy, x }, index) => {
        // A label is on the side of its line that has more room, of which a neighbour may take half.
        const before = index > 0 ? (x - (markers[index - 1]?.x ?? 0)) / 2 : x;
        const after = index < markers.length - 1 ? ((markers[index + 1]?.x ?? 0) - x) / 2 : clientWidth - x;
        const maxWidth = `${Math.min(Math.max(before, after), LABEL_PIXELS_MAX)}px`;
        return (
          <span
            class="deploy"
            role="img"
            aria-label={describe(service, deploy)}
            data-side={before > after ? "before" : "after"}
            style={{ left: `${offsetLeft + x}px`, top: `${offsetTop}px`, height: `${clientHeight}px` }}
          >
            <span class="truncate" title={describe(service, deploy)} style={{ maxWidth }}>
              {deploy.version}
            </span>
          </span>
        );
      })}
    </>
  );
}

function describe(service: string, { version, time, isRollback }: Deploy): string {
  return `${isRollback ? "Rollback" : "Deploy"} of ${service} to ${version}, at about ${formatTime(time)}`;
}
