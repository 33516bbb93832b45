// The token and the tenant of API requests.
import { computed, signal } from "@preact/signals";
import { param } from "./router";

const STORAGE_KEY = "oteld.token";

export const token = signal(sessionStorage.getItem(STORAGE_KEY) ?? localStorage.getItem(STORAGE_KEY) ?? "");

/** If empty, the server selects the token's tenant or the default one. */
export const tenant = computed(() => param("tenant"));

/** Set while the sign-in form replaces the page. */
export const signInPrompt = signal<{ isRequired: boolean; reason?: string } | undefined>(undefined);

export function offerSignIn() {
  signInPrompt.value = { isRequired: false };
}

export function signIn(secret: string, remember: boolean) {
  signOut();
  (remember ? localStorage : sessionStorage).setItem(STORAGE_KEY, secret);
  token.value = secret;
  signInPrompt.value = undefined;
}

export function signOut() {
  sessionStorage.removeItem(STORAGE_KEY);
  localStorage.removeItem(STORAGE_KEY);
  token.value = "";
}

// Signing out in one tab also ends the use of a remembered token in the others.
addEventListener("storage", (event) => {
  if (event.key === STORAGE_KEY && event.oldValue === token.value) token.value = "";
});
