// Explains an empty result: which condition removed everything, or at what time the data is.
import { useState } from "preact/hooks";
import { findCulprit, findOutside, findParser, type Culprit } from "../../api/diagnosis";
import { parserTerm } from "../../model/fields";
import { formatDateTime } from "../../model/format";
import { SIGNALS, type Search } from "../../model/search";
import { addTerm, formatTerm, removeChoices } from "../../model/terms";
import { encodeRange, endingAt } from "../../model/time";
import { range } from "../../state/range";
import { now, pageLink, viewLink } from "../../state/router";
import { withSearchDescription } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { AlertButton } from "../AlertButton";
import { LinkButton } from "../controls";
import { Result } from "../states";

export function NoMatches({ search }: { search: Search }) {
  const { signal, conditions } = search;
  const { records, all } = SIGNALS[signal];
  const culprit = useQuery(findCulprit(search, range.value));
  const isBlank = conditions.length === 0 || (!culprit.isLoading && !culprit.error && !culprit.data);
  return (
    <div class="state no-matches">
      <strong>{isBlank ? `No ${records} in this time range` : `No ${records} match`}</strong>
      {isBlank ? (
        <OtherTimes search={search} query={all} />
      ) : (
        <Result of={culprit.isLoading ? { ...culprit, data: undefined } : culprit}>
          {(culprit) => culprit && <Cause search={search} culprit={culprit} />}
        </Result>
      )}
      {conditions.length > 0 && (
        <AlertButton
          title={withSearchDescription(`Matching ${records}`)}
          source={{ language: signal === "logs" ? "logql" : "traceql", query: search.query }}
        />
      )}
    </div>
  );
}

function Cause({ search, culprit }: { search: Search; culprit: Culprit }) {
  const { signal, params, query, conditions } = search;
  const { records } = SIGNALS[signal];
  const { label, removal } = culprit.condition;
  const earlier = conditions.slice(
    0,
    conditions.findIndex((condition) => condition.label === label),
  );
  const parser = useQuery(signal === "logs" ? findParser(culprit, params.text, range.value) : undefined).data;

  // Other conditions than a service could read all stored data, so they wait for a click.
  const isCheap = !params.q && !params.pattern && !params.of && !removeChoices(params.text, "service");
  const [isWidened, setWidened] = useState(isCheap);
  return (
    <>
      <p>
        {earlier.length === 0 ? `This time range has ${records}` : `Some ${records} match `}
        {earlier.map(({ label }, index) => (
          <>
            {index > 0 && " and "}
            <code>{label}</code>
          </>
        ))}
        , but <code class="culprit">{label}</code> removes all of them.
        {parser && ` Its key is inside the text of ${parser} lines, and must be extracted first.`}
      </p>
      <div class="row">
        {parser && (
          <LinkButton icon="plus" href={viewLink({ text: addTerm(params.text, parserTerm(parser)) })}>
            Add {formatTerm(parserTerm(parser))}
          </LinkButton>
        )}
        <LinkButton icon="close" href={viewLink(removal)}>
          Remove this condition
        </LinkButton>
        {!isWidened && (
          <button class="button" onClick={() => setWidened(true)}>
            Search other times
          </button>
        )}
      </div>
      {isWidened && <OtherTimes search={search} query={query} />}
    </>
  );
}

/** Says at what time outside the range `query` finds something. */
function OtherTimes({ search: { signal }, query }: { search: Search; query: string }) {
  const { records, all } = SIGNALS[signal];
  const result = useQuery(findOutside(signal, query, range.value, now.value));
  const length = range.value.end - range.value.start;
  const kind = query === all ? records : `matching ${records}`;
  return (
    <Result of={result.isLoading ? { ...result, data: undefined } : result}>
      {(time) =>
        time === null ? (
          <p>
            There are no {kind} at other times either.{" "}
            {query === all && <a href={pageLink("")}>See how to send telemetry.</a>}
          </p>
        ) : (
          <>
            <p>
              The newest {time < range.value.end ? "earlier" : "later"} {kind} are from {formatDateTime(time)}.
            </p>
            <LinkButton icon="clock" href={viewLink({ range: encodeRange(endingAt(time + length / 20, length)) })}>
              Go to that time
            </LinkButton>
          </>
        )
      }
    </Result>
  );
}
