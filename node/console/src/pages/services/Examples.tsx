// Links from a finding to the telemetry behind it.
import { errorLogQuery } from "../../model/logql";
import { logsLink, traceLink } from "../../state/links";
import { longestLiteral } from "./evidence";

interface ExamplesProps {
  traceId?: string | null;
  logs?: false | { service: string; pattern: string };
}

export function Examples({ traceId, logs }: ExamplesProps) {
  return (
    <span class="examples">
      {traceId && <a href={traceLink(traceId)}>Trace</a>}
      {logs && <a href={logsLink({}, { q: errorLogQuery(logs.service), text: longestLiteral(logs.pattern) })}>Logs</a>}
    </span>
  );
}
