// Writes TraceQL from a few choices. An edited query replaces the choices, and a choice narrows an edited query.
import { tagValues } from "../../api/traces";
import { Select, type Option } from "../../components/controls";
import { QueryEditor } from "../../components/editor/QueryEditor";
import { buildTraceQuery, canNarrow, isTraceId, type SpanSearch } from "../../model/traceql";
import { traceLink } from "../../state/links";
import { range } from "../../state/range";
import { navigate, param, refresh, setParams, submitParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";

function currentSearch(): SpanSearch {
  return { service: param("service"), operation: param("operation"), status: param("status"), slower: param("slower") };
}

export function currentQuery(): string {
  return buildTraceQuery(currentSearch(), param("q") || undefined);
}

function run(text: string) {
  if (isTraceId(text)) navigate(traceLink(text.toLowerCase()));
  else if (text === currentQuery()) refresh();
  else submitParams({ q: text, service: "", operation: "", status: "", slower: "" });
}

export function SearchForm() {
  const services = useQuery(tagValues("resource.service.name", range.value));
  const operations = useQuery(tagValues("name", range.value, buildTraceQuery({ service: param("service") })));
  const query = currentQuery();
  return (
    <>
      <QueryEditor
        language="TraceQL"
        value={query === buildTraceQuery({}) ? "" : query}
        hint="A trace id, or a query such as { status = error && duration > 1s }"
        onRun={run}
      />
      {canNarrow(query) && (
        <div class="row">
          <Choice label="Service" name="service" values={services.data} />
          <Choice label="Operation" name="operation" values={operations.data} />
          <Choice label="Status" name="status" values={["error", "ok"]} />
          <Choice label="Slower than" name="slower" values={["10ms", "100ms", "500ms", "1s", "5s"]} />
        </div>
      )}
    </>
  );
}

function Choice({ label, name, values = [] }: { label: string; name: keyof SpanSearch; values?: string[] }) {
  const options = ["", ...values].map((value): Option => [value, value || "Any"]);
  const choose = (value: string) => setParams({ ...(name === "service" && { operation: "" }), [name]: value });
  return <Select label={label} value={param(name)} options={options} onChange={choose} />;
}
