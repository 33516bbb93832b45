// The elements that the tables and dialogs of alerts share.
import { Badge, type Tone } from "../../components/display";
import { Highlight } from "../../components/text";
import { formatAge, formatTime } from "../../model/format";
import type { Labels } from "../../model/series";
import { SECOND } from "../../model/time";
import { param, paramList, viewLink } from "../../state/router";
import { labelPairs, type State } from "./rows";

export const POLL_INTERVAL = 10 * SECOND;

const TONES: Partial<Record<State, Tone>> = { failing: "bad", firing: "bad", pending: "warning", inactive: "good" };

export function StateBadge({ state, count }: { state: State; count?: string }) {
  return <Badge tone={TONES[state]}>{count ? `${count} ${state}` : state}</Badge>;
}

/** Text in which the search is highlighted. */
export function Searchable({ text }: { text: string }) {
  return <Highlight text={text} match={param("find")} />;
}

/** A name, and labels that add themselves to the filter. */
export function Title({ name, labels: { alertname: _, ...labels } }: { name: string; labels: Labels }) {
  return (
    <div class="rule-title">
      <strong>
        <Searchable text={name} />
      </strong>
      {labelPairs(labels).map((pair) => (
        <a title="Filter by this label" href={viewLink({ label: [...new Set([...paramList("label"), pair])] })}>
          <Searchable text={pair} />
        </a>
      ))}
    </div>
  );
}

export function age(time: string) {
  return (
    <time dateTime={time} title={formatTime(time)}>
      {formatAge(Date.now() - Date.parse(time))}
    </time>
  );
}
