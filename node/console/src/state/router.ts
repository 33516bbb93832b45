// The URL, which holds the state of every view, and navigation through the History API.
import { batch, computed, signal } from "@preact/signals";
import { queryString, type Params } from "../model/params";

const BASE = "/ui/";

const url = signal(new URL(location.href));

/** The path below `/ui/`, such as `traces/4bf92f35`. */
export const path = computed(() => url.value.pathname.slice(BASE.length).replace(/\/$/, ""));

/** The end of relative time ranges. It stays fixed within a page, so that all panels show the same range. */
export const now = signal(Date.now());

let refreshedAt: number | undefined;

/** Repeats the queries of the page. */
export function refresh() {
  refreshedAt = Date.now();
  now.value = refreshedAt;
}

/** Returns whether `refresh` set the current `now`, as opposed to a new page, time range or query. */
export function isRefreshed(): boolean {
  return now.value === refreshedAt;
}

export function param(name: string): string {
  return url.value.searchParams.get(name) ?? "";
}

export function paramList(name: string): string[] {
  return url.value.searchParams.getAll(name);
}

/** Links to a page, keeping the tenant, the time range and the refresh interval. */
export function pageLink(page: string, params: Params = {}): string {
  return (
    BASE + page + queryString({ tenant: param("tenant"), range: param("range"), refresh: param("refresh"), ...params })
  );
}

/** Links to the current view with some parameters changed. */
export function viewLink(params: Params): string {
  return url.value.pathname + queryString(params, url.value.search);
}

export function navigate(link: string) {
  if (new URL(link, location.href).href !== location.href) history.pushState(null, "", link);
  readLocation();
}

export function setParams(params: Params) {
  navigate(viewLink(params));
}

/** Same as `setParams`, without a history entry: for selections and typing. */
export function replaceParams(params: Params) {
  url.value = new URL(viewLink(params), location.href);
  try {
    history.replaceState(null, "", url.value);
  } catch {
    // Browsers limit the rate of this call, which a held key can exceed. The next call catches up.
  }
}

/** Same as `navigate`, and removes the current URL from the history. */
export function replaceLocation(link: string) {
  history.replaceState(null, "", link);
  readLocation();
}

/** Submits a query, which runs again even if it has not changed. */
export function submitParams(params: Params) {
  batch(() => {
    setParams(params);
    now.value = Date.now();
  });
}

function readLocation() {
  const next = new URL(location.href);
  batch(() => {
    if (next.pathname !== url.value.pathname || (next.searchParams.get("range") ?? "") !== param("range"))
      now.value = Date.now();
    url.value = next;
  });
}

/** Makes ordinary links and the back button navigate without loading the page again. */
export function startRouter() {
  addEventListener("popstate", readLocation);
  addEventListener("click", (event) => {
    if (event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
    const link = event.target instanceof Element && event.target.closest("a:not([target])")?.getAttribute("href");
    if (!link || !link.startsWith(BASE)) return;
    event.preventDefault();
    navigate(link);
  });
}
