// Offers the identity provider, and asks for a token. The URL does not change, so the requested view follows.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { identityProvider, verifyToken, type Provider } from "../api/http";
import { Notice } from "../components/states";
import { SECOND } from "../model/time";
import { signIn, signInPrompt } from "../state/credentials";
import { useQuery } from "../state/useQuery";
import { goToProvider } from "./oidc";

export function SignIn({ isRequired, reason }: { isRequired: boolean; reason?: string }) {
  const input = useRef<HTMLInputElement>(null);
  const [secret, setSecret] = useState("");
  const [remember, setRemember] = useState(false);
  const [failure, setFailure] = useState(reason);
  const provider = useQuery(identityProvider, 10 * SECOND);
  useLayoutEffect(() => input.current?.focus(), []);

  function submit(event: Event) {
    event.preventDefault();
    verifyToken(secret).then(
      () => signIn(secret, remember),
      (error: Error) => setFailure(error.message),
    );
  }
  return (
    <main class="sign-in">
      <form class="panel form" onSubmit={submit}>
        <h1 class="brand">
          <img src="/ui/assets/icon.svg" alt="" />
          Sign in to oteld
        </h1>
        {failure && <Notice tone="bad">{failure}</Notice>}
        {!isSecureContext && <Notice tone="warning">This connection is not encrypted, so it exposes the token.</Notice>}
        {provider.error && <Notice tone="warning">Single sign-on is unavailable: {provider.error.message}</Notice>}
        {provider.data && <SingleSignOn provider={provider.data} onFailure={setFailure} />}
        <label>
          Token
          <input
            ref={input}
            type="password"
            required
            pattern="[!-~]+"
            value={secret}
            onInput={(event) => setSecret(event.currentTarget.value.trim())}
          />
        </label>
        <label class="checkbox">
          <input type="checkbox" checked={remember} onChange={() => setRemember(!remember)} />
          Stay signed in on this browser
        </label>
        <button class={provider.data ? "button" : "button primary"}>Sign in</button>
        {!isRequired && (
          <button type="button" class="button" onClick={() => (signInPrompt.value = undefined)}>
            Cancel
          </button>
        )}
        <p class="muted">An administrator can create a token for all pages with:</p>
        <code>
          otelctl token create <span>--all-tenants</span> <span>--scope edit,monitor</span>
        </code>
      </form>
    </main>
  );
}

function SingleSignOn({ provider, onFailure }: { provider: Provider; onFailure(reason: string): void }) {
  const start = () => goToProvider(provider).catch((error: Error) => onFailure(error.message));
  return (
    <>
      <button type="button" class="button primary" disabled={!isSecureContext} onClick={start}>
        Continue with single sign-on
      </button>
      {!isSecureContext && (
        <p class="muted">
          Single sign-on needs HTTPS or localhost, because browsers disable its cryptography elsewhere. Ask an
          administrator to enable TLS.
        </p>
      )}
      <p class="separator muted">or</p>
    </>
  );
}
