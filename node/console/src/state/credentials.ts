// The token and the tenant of API requests.
import { batch, computed, signal } from "@preact/signals";
import { claimsOf } from "../model/jwt";
import { SECOND } from "../model/time";
import { param } from "./router";

const TOKEN_KEY = "oteld.token";
const SESSION_KEY = "oteld.session";

/** The share of an ID token's lifetime after which it is renewed. */
const RENEWAL_SHARE = 0.75;

/** What an OpenID Connect provider issued. */
export interface ProviderTokens {
  id_token: string;
  refresh_token: string | null;
}

/** Accompanies an ID token. The times are by the browser's clock, which may differ from the provider's. */
interface Session {
  refreshToken: string | null;
  renewAt: number;
  expiresAt: number;
}

export const token = signal(sessionStorage.getItem(TOKEN_KEY) ?? localStorage.getItem(TOKEN_KEY) ?? "");

/** Not shared between tabs: a provider may revoke a refresh token that two of them use. */
export const session = signal<Session | null>(JSON.parse(sessionStorage.getItem(SESSION_KEY) ?? "null"));

/** Changes with the user, but not when an ID token is renewed. */
export const identity = computed(() => (session.value && claimsOf(token.value).sub) || token.value);

/** Known only for a JWT. */
export const userName = computed(() => {
  const { name, preferred_username: login, email, sub } = claimsOf(token.value);
  return [name, login, email, sub].find((claim) => claim && typeof claim === "string");
});

/** If empty, the server selects the token's tenant or the default one. */
export const tenant = computed(() => param("tenant"));

/** Changes when the same request may get another answer. */
export const caller = computed(() => `${tenant.value} ${identity.value}`);

/** Set while the sign-in form replaces the page. */
export const signInPrompt = signal<{ isRequired: boolean; reason?: string } | undefined>(undefined);

export function offerSignIn() {
  signInPrompt.value = { isRequired: false };
}

export function requireSignIn(reason?: string) {
  signInPrompt.value ??= { isRequired: true, reason };
  signOut();
}

export function signIn(secret: string, remember: boolean) {
  batch(() => {
    signOut();
    (remember ? localStorage : sessionStorage).setItem(TOKEN_KEY, secret);
    token.value = secret;
    signInPrompt.value = undefined;
  });
}

/** Starts or renews a session. */
export function storeSession({ id_token: idToken, refresh_token: refreshToken }: ProviderTokens) {
  const now = Date.now();
  const { iat = now / SECOND, exp = 0 } = claimsOf(idToken);
  const lifetime = (exp - iat) * SECOND;
  batch(() => {
    token.value = idToken;
    session.value = { refreshToken, renewAt: now + lifetime * RENEWAL_SHARE, expiresAt: now + lifetime };
  });
  sessionStorage.setItem(TOKEN_KEY, idToken);
  sessionStorage.setItem(SESSION_KEY, JSON.stringify(session.value));
}

export function signOut() {
  sessionStorage.removeItem(TOKEN_KEY);
  sessionStorage.removeItem(SESSION_KEY);
  localStorage.removeItem(TOKEN_KEY);
  batch(() => {
    token.value = "";
    session.value = null;
  });
}

// Signing out in one tab also ends the use of a remembered token in the others.
addEventListener("storage", (event) => {
  if (event.key === TOKEN_KEY && event.oldValue === token.value) token.value = "";
});
