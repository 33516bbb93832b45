// Asks for a token. The URL does not change, so the requested view follows.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { verifyToken } from "../api/http";
import { Notice } from "../components/states";
import { signIn, signInPrompt } from "../state/credentials";

export function SignIn({ isRequired, reason }: { isRequired: boolean; reason?: string }) {
  const input = useRef<HTMLInputElement>(null);
  const [secret, setSecret] = useState("");
  const [remember, setRemember] = useState(false);
  const [failure, setFailure] = useState(reason);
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
        <button class="button primary">Sign in</button>
        {!isRequired && (
          <button type="button" class="button" onClick={() => (signInPrompt.value = undefined)}>
            Cancel
          </button>
        )}
        <p class="muted">An administrator can create a token for all pages with:</p>
        <code>otelctl token create --all-tenants --scope read,monitor</code>
      </form>
    </main>
  );
}
