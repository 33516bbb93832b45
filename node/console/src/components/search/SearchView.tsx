// The search box of logs or spans, with the query that it generates, above the results.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import { resolveSearch } from "../../api/search";
import { decodeSearch, describeJoin, EMPTY_SEARCH, isListing, SIGNALS } from "../../model/search";
import type { Search, SearchParams, Signal } from "../../model/search";
import { pastedTraceId } from "../../model/terms";
import { otherSignalLink, traceLink } from "../../state/links";
import { navigate, pageLink, setParams, submitParams } from "../../state/router";
import { currentSearch } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { Chip, CopyButton, IconButton, LinkButton } from "../controls";
import { QueryEditor } from "../editor/QueryEditor";
import { Result } from "../states";
import { SyntaxHelp } from "./SyntaxHelp";
import { TermInput } from "./TermInput";

interface SearchViewProps {
  signal: Signal;
  /** Further controls below the box. */
  controls?: ComponentChildren;
  /** Replaces the link to the other signal, if the page lists only a part of the matches. */
  joinLink?: string;
  /** Renders the results. */
  children(search: Search): ComponentChildren;
}

export function SearchView({ signal, controls, joinLink, children }: SearchViewProps) {
  const params = currentSearch();
  const search = useQuery(resolveSearch(signal, params));
  const { language, all, other } = SIGNALS[signal];
  const [isEditing, setEditing] = useState(false);
  const [draft, setDraft] = useState(params.text);
  useLayoutEffect(() => setDraft((draft) => (draft.trim() === params.text ? draft : params.text)), [params.text]);

  // After the editor has closed, the back button must not move the focus into it.
  useLayoutEffect(() => {
    if (!params.q) setEditing(false);
  }, [params.q]);

  const traceId = pastedTraceId(draft);
  function submit(text: string) {
    // A trace opens regardless of the time range. A shorter id can be that of a span.
    if (signal === "spans" && traceId?.length === 32 && text.trim().length === 32) navigate(traceLink(traceId));
    else submitParams({ text: text.trim() });
  }
  function edit(q: string) {
    setEditing(true);
    setParams({ ...EMPTY_SEARCH, q });
  }
  return (
    <>
      <div class="search-view" role="search">
        {params.q && (
          <div class="row">
            <QueryEditor
              language={language}
              value={params.q}
              hint={all}
              takesFocus={isEditing}
              onRun={(q) => submitParams({ q, text: draft.trim() })}
            />
            <IconButton icon="close" label={`Remove the ${language} query`} onClick={() => setParams({ q: "" })} />
          </div>
        )}
        <TermForm signal={signal} text={draft} onInput={setDraft} onSubmit={submit} />
        <div class="row">
          {controls}
          <Restrictions signal={signal} params={params} />
          {traceId && (
            <LinkButton icon="traces" href={traceLink(traceId)}>
              Open trace {traceId.slice(0, 8)}…
            </LinkButton>
          )}
          {search.data && search.data.query !== params.q && (
            <GeneratedQuery language={language} query={search.data.query} onEdit={edit} />
          )}
          {isListing(signal, params.q) && (
            <div class="actions">
              <LinkButton icon={SIGNALS[other].page} href={joinLink ?? otherSignalLink(signal, params)}>
                {signal === "logs" ? "Traces of these logs" : "Logs of these traces"}
              </LinkButton>
            </div>
          )}
        </div>
      </div>
      <Result of={search}>{(search) => <div class="stack">{children(search)}</div>}</Result>
    </>
  );
}

function TermForm(props: Parameters<typeof TermInput>[0]) {
  const [showsHelp, setShowsHelp] = useState(false);
  function submit(event: Event) {
    event.preventDefault();
    props.onSubmit(props.text);
  }
  return (
    <form class="row" onSubmit={submit}>
      <TermInput {...props} />
      <button class="button primary">Search</button>
      <IconButton icon="help" label="Search syntax" onClick={() => setShowsHelp(true)} />
      {showsHelp && <SyntaxHelp signal={props.signal} onClose={() => setShowsHelp(false)} />}
    </form>
  );
}

/** The parts of a search that are not terms. */
function Restrictions({ signal, params: { of, pattern } }: { signal: Signal; params: SearchParams }) {
  const source = pageLink(SIGNALS[SIGNALS[signal].other].page, decodeSearch(of));
  return (
    <>
      {of && <Chip text={describeJoin(signal, of)} href={source} onRemove={() => setParams({ of: "" })} />}
      {pattern && <Chip text={`pattern ${pattern}`} onRemove={() => setParams({ pattern: "" })} />}
    </>
  );
}

function GeneratedQuery({ language, query, onEdit }: { language: string; query: string; onEdit(query: string): void }) {
  return (
    <div class="generated-query">
      <code class="truncate muted" title={query}>
        {query}
      </code>
      <CopyButton label={`Copy the ${language} query`} text={query} />
      <button class="text-button" onClick={() => onEdit(query)}>
        Edit as {language}
      </button>
    </div>
  );
}
