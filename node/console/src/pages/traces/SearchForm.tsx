// The search box of the Traces page.
import type { ComponentChildren } from "preact";
import { SearchView } from "../../components/search/SearchView";
import type { Search } from "../../model/search";

export function SearchForm({ children }: { children(search: Search): ComponentChildren }) {
  return <SearchView signal="spans">{children}</SearchView>;
}
