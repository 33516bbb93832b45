// The search box of logs or spans, with the query that it generates, above the results.
import type { ComponentChildren } from "preact";
import { resolveSearch } from "../../api/search";
import { SIGNALS, type Search, type Signal } from "../../model/search";
import { submitParams } from "../../state/router";
import { currentSearch } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { SearchBox } from "../controls";
import { QueryEditor } from "../editor/QueryEditor";
import { Result } from "../states";

interface SearchViewProps {
  signal: Signal;
  /** Renders the results. */
  children(search: Search): ComponentChildren;
}

export function SearchView({ signal, children }: SearchViewProps) {
  const params = currentSearch();
  const search = useQuery(resolveSearch(signal, params));
  const { language, records, all } = SIGNALS[signal];
  return (
    <>
      <div class="row">
        <SearchBox label={`Search the ${records}`} value={params.text} onSubmit={(text) => submitParams({ text })} />
        <QueryEditor language={language} value={params.q} hint={all} onRun={(q) => submitParams({ q })} />
      </div>
      <Result of={search}>{(search) => <div class="stack">{children(search)}</div>}</Result>
    </>
  );
}
