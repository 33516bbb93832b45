// Runs `oidc-provider`, a certified OpenID Connect provider, on loopback.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import Provider from "oidc-provider";

/** Has characters that HTTP Basic authentication must encode. */
export const CLIENT_SECRET = "s3cret: +/%";

const USERS: Record<string, object> = {
  ada: { name: "Ada Løvlace", tenant: "shop", roles: ["oteld:edit"] },
  bob: { name: "Bob", tenant: "ads", roles: ["oteld:read"] },
};

/** Its clients are `public` and `confidential`. ID tokens last an hour. */
export async function startProvider(redirectUri: string) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const issuer = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = { redirect_uris: [redirectUri], grant_types: ["authorization_code", "refresh_token"] };
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
  const provider = new Provider(issuer, {
    clients: [
      { ...client, client_id: "public", token_endpoint_auth_method: "none" },
      { ...client, client_id: "confidential", client_secret: CLIENT_SECRET },
    ],
    jwks: { keys: [key] },
    cookies: { keys: [crypto.randomUUID()] },
    pkce: { required: () => true },
    claims: { openid: ["sub"], profile: ["name", "tenant", "roles"] },
    // By default, only the UserInfo endpoint returns these claims.
    conformIdTokenClaims: false,
    findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId, ...USERS[accountId] }) }),
    ttl: { AccessToken: 3600, IdToken: 3600, Interaction: 3600, Grant: 86_400, RefreshToken: 86_400, Session: 86_400 },
    // The built-in pages load a font from the internet.
    features: { devInteractions: { enabled: false } },
    renderError: (context, error) => void (context.body = error),
  });
  const handle = provider.callback();
  server.on("request", (request, response) =>
    request.url?.startsWith("/interaction/") ? interact(provider, request, response) : handle(request, response),
  );
  return { issuer, provider, stop: () => server.close().closeAllConnections() };
}

/** A page with a link for each user, which signs in and consents. */
async function interact(provider: Provider, request: IncomingMessage, response: ServerResponse) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = request.url?.split("?")[1];
  if (!accountId) {
    const links = [...Object.keys(USERS), "cancel"].map((name) => `<p><a href="?${name}">${name}</a></p>`);
    return response.writeHead(200, { "Content-Type": "text/html" }).end(links.join(""));
  }
  if (accountId === "cancel") {
    return provider.interactionFinished(request, response, {
      error: "access_denied",
      error_description: "the user cancelled",
    });
  }
  const grant = new provider.Grant({ accountId, clientId: String(params.client_id) });
  grant.addOIDCScope(String(params.scope));
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  return provider.interactionFinished(request, response, result);
}
