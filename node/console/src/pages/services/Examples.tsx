// Links from a finding to the telemetry behind it.
import { errorLogQuery } from "../../model/logql";
import { formatTerm } from "../../model/terms";
import { traceLink } from "../../state/links";
import { pageLink } from "../../state/router";
import { longestLiteral } from "./evidence";

interface ExamplesProps {
  traceId?: string | null;
  logs?: false | { service: string; pattern: string };
}

const phrase = (value: string) => value && formatTerm({ value });

export function Examples({ traceId, logs }: ExamplesProps) {
  return (
    <span class="examples">
      {traceId && <a href={traceLink(traceId)}>Trace</a>}
      {logs && (
        <a href={pageLink("logs", { q: errorLogQuery(logs.service), text: phrase(longestLiteral(logs.pattern)) })}>
          Logs
        </a>
      )}
    </span>
  );
}
