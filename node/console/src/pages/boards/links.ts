// Links to boards and saved views, and the form in which a view is stored.
import { queryString, type Params } from "../../model/params";
import { tenant } from "../../state/credentials";
import { pageLink, viewLink } from "../../state/router";

/** Omits the selected range, so that the board opens with its own. */
export function boardLink(board: string, params: Params = {}): string {
  return pageLink("boards", { board, range: "", ...params });
}

/** Returns the current view relative to `/ui/`. It has no tenant, because it is stored in one. */
export function storedLink(params: Params = {}): string {
  return viewLink({ tenant: "", ...params }).replace(/^\/ui\/?/, "") || "?";
}

/** The inverse of `storedLink`. */
export function restoredLink(link: string, params: Params = {}): string {
  const [page, ...search] = link.split("?");
  return `/ui/${page}${queryString({ tenant: tenant.value, ...params }, search.join("?"))}`;
}
