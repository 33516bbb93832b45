// Whether the caller reads one whole tenant. Alerts, SLOs, usage, the doctor and all edits refuse any other caller.
import { computed, signal } from "@preact/signals";
import { caller } from "./credentials";

/** The caller reads several tenants, or a restricted view. The server reports a caller with both as restricted. */
export type Refusal = "several" | "restricted";

const refusals = signal<Record<string, Refusal>>({});

/** Absent until an endpoint refuses the caller. The sidebar's request for alerts reveals that on every page. */
export const refusal = computed<Refusal | undefined>(() => refusals.value[caller.value]);

export const isWholeTenant = computed(() => !refusal.value);

/** Remembers an error if it is a refusal (`TenantError` in node/src/tenancy.rs). Only its text identifies it. */
export function recordRefusal(requester: string, message: string) {
  const [, isSeveral, isRestricted] =
    /^this endpoint (?:(serves one)|(describes the whole)) tenant/.exec(message) ?? [];
  if (isSeveral || isRestricted)
    refusals.value = { ...refusals.value, [requester]: isSeveral ? "several" : "restricted" };
}
