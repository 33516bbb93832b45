// The browser's part of the authorization code flow of OpenID Connect, with PKCE (RFC 7636). oteld redeems the code.
import { signal } from "@preact/signals";
import { redeem, type Provider } from "../api/http";
import { base64url, claimsOf } from "../model/jwt";
import { signInPrompt, signOut, storeSession } from "../state/credentials";
import { replaceLocation, viewLink } from "../state/router";

const ATTEMPT_KEY = "oteld.sign-in";
const REDIRECT_URI = `${location.origin}/ui/`;

/** What the tab remembers while the user is at the provider. */
interface Attempt {
  state: string;
  nonce: string;
  verifier: string;
  /** The view that was requested. */
  link: string;
}

export const isRedeeming = signal(false);

/** Leaves the console. Needs a secure context, because others lack `crypto.subtle`. */
export async function goToProvider({ authorization_endpoint: endpoint, client_id, scope }: Provider) {
  const attempt: Attempt = { state: randomText(), nonce: randomText(), verifier: randomText(), link: viewLink({}) };
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(attempt.verifier));
  const params = {
    response_type: "code",
    client_id,
    scope,
    redirect_uri: REDIRECT_URI,
    state: attempt.state,
    nonce: attempt.nonce,
    code_challenge: base64url(new Uint8Array(digest)),
    code_challenge_method: "S256",
    // Otherwise the provider ignores this scope (OpenID Connect Core 1.0, section 11).
    ...(scope.split(" ").includes("offline_access") && { prompt: "consent" }),
  };
  const url = new URL(endpoint);
  for (const [name, value] of Object.entries(params)) url.searchParams.set(name, value);
  sessionStorage.setItem(ATTEMPT_KEY, JSON.stringify(attempt));
  location.assign(url);
}

function randomText(): string {
  return base64url(crypto.getRandomValues(new Uint8Array(32)));
}

/** Completes the sign-in if the URL is a provider's response. */
export async function returnFromProvider() {
  const response = new URLSearchParams(location.search);
  if (location.pathname !== "/ui/" || !(response.has("code") || response.has("error"))) return;
  const stored: Attempt | null = JSON.parse(sessionStorage.getItem(ATTEMPT_KEY) ?? "null");
  const attempt = stored?.state === response.get("state") ? stored : undefined;
  sessionStorage.removeItem(ATTEMPT_KEY);
  replaceLocation(attempt?.link ?? "/ui/");

  isRedeeming.value = true;
  try {
    // Anyone can write such a link, so neither its code nor its error text is used.
    if (!attempt) throw new Error("The response belongs to no sign-in that this tab started. Sign in again.");
    await complete(attempt, response);
  } catch (error) {
    signInPrompt.value = { isRequired: false, reason: (error as Error).message };
  } finally {
    isRedeeming.value = false;
  }
}

async function complete({ verifier, nonce }: Attempt, response: URLSearchParams) {
  if (response.has("error")) {
    const reasons = [response.get("error"), response.get("error_description")];
    throw new Error(`The identity provider refused the sign-in: ${reasons.filter(Boolean).join(": ")}`);
  }
  const tokens = await redeem({
    code: response.get("code") ?? "",
    code_verifier: verifier,
    redirect_uri: REDIRECT_URI,
  });
  if (claimsOf(tokens.id_token).nonce !== nonce)
    throw new Error("The ID token was issued for another sign-in: its nonce differs. Sign in again.");
  signOut();
  storeSession(tokens);
}
