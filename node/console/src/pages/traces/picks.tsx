// Picks two traces to compare. The picks remain when the search changes, so they can come from different searches.
import { Chip } from "../../components/controls";
import { traceComparisonLink } from "../../state/links";
import { paramList, replaceParams } from "../../state/router";

function toggle(traceId: string) {
  const picks = paramList("pick");
  const pick = picks.includes(traceId) ? picks.filter((id) => id !== traceId) : [...picks.slice(-1), traceId];
  replaceParams({ pick });
}

export function PickBox({ traceId }: { traceId: string }) {
  return (
    <label class="pick">
      <input
        type="checkbox"
        aria-label={`Compare trace ${traceId}`}
        checked={paramList("pick").includes(traceId)}
        onChange={() => toggle(traceId)}
      />
    </label>
  );
}

export function Picks() {
  const picks = paramList("pick");
  const [first, second] = picks;
  if (!first) return null;
  return (
    <div class="row picks" role="status">
      {picks.map((id) => (
        <Chip text={id.slice(-8)} onRemove={() => toggle(id)} />
      ))}
      {!second && <span class="muted">Pick a second trace, or</span>}
      <a class="button primary" href={traceComparisonLink(first, second)}>
        {second ? "Compare the two traces" : "Compare with a typical trace"}
      </a>
    </div>
  );
}
