// The search box of the Traces page, with shortcuts for its most common terms.
import type { ComponentChildren } from "preact";
import { tagValues } from "../../api/traces";
import { Toggle } from "../../components/controls";
import { SearchView } from "../../components/search/SearchView";
import { ServiceSelect } from "../../components/ServiceSelect";
import type { Search } from "../../model/search";
import { addTerm, chosenValues, hasTerm, removeChoices } from "../../model/terms";
import { encodeRange } from "../../model/time";
import { otherSignalLink } from "../../state/links";
import { range } from "../../state/range";
import { param, setParams } from "../../state/router";
import { currentSearch, toggleSearchTerm } from "../../state/search";
import { intersect, parseSelection, selectionTerms } from "./selection";

const FAILED = { key: "status", value: "error" };

export function SearchForm({ children }: { children(search: Search): ComponentChildren }) {
  const controls = (
    <>
      <ServiceChoice />
      <Toggle isOn={hasTerm(param("text"), FAILED)} onChange={() => toggleSearchTerm(FAILED)}>
        Errors
      </Toggle>
    </>
  );
  return (
    <SearchView signal="spans" controls={controls} joinLink={selectionLogsLink()}>
      {children}
    </SearchView>
  );
}

/** With a selection, the page lists only the selected spans, so their logs must follow. */
function selectionLogsLink(): string | undefined {
  const selection = parseSelection(param("selection"));
  const during = selection?.time && intersect(selection.time, range.value);
  if (!selection || (selection.time && !during)) return undefined;
  const text = selectionTerms(selection).reduce(addTerm, param("text"));
  return otherSignalLink("spans", { ...currentSearch(), text }, during && { range: encodeRange(during) });
}

function ServiceChoice() {
  function choose(value: string) {
    const others = removeChoices(param("text"), "service");
    setParams({ text: value ? addTerm(others, { key: "service", value }) : others });
  }
  return (
    <ServiceSelect
      names={tagValues("resource.service.name", range.value)}
      value={chosenValues(param("text"), "service").join(", ")}
      onChange={choose}
    />
  );
}
