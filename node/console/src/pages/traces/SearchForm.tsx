// The search box of the Traces page, with shortcuts for its most common terms.
import type { ComponentChildren } from "preact";
import { tagValues } from "../../api/traces";
import { Select, Toggle, type Option } from "../../components/controls";
import { SearchView } from "../../components/search/SearchView";
import type { Search } from "../../model/search";
import { addTerm, chosenValues, hasTerm, removeChoices } from "../../model/terms";
import { range } from "../../state/range";
import { param, setParams } from "../../state/router";
import { toggleSearchTerm } from "../../state/search";
import { useQuery } from "../../state/useQuery";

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
    <SearchView signal="spans" controls={controls}>
      {children}
    </SearchView>
  );
}

function ServiceChoice() {
  const { data: services = [] } = useQuery(tagValues("resource.service.name", range.value));
  const options = ["", ...services].map((value): Option => [value, value || "Any"]);
  function choose(value: string) {
    const others = removeChoices(param("text"), "service");
    setParams({ text: value ? addTerm(others, { key: "service", value }) : others });
  }
  return (
    <Select
      label="Service"
      value={chosenValues(param("text"), "service").join(", ")}
      options={options}
      onChange={choose}
    />
  );
}
