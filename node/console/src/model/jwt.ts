// Reads the claims of a JWT for display and for scheduling. Only the server verifies them.

export interface Claims {
  sub?: string;
  name?: string;
  preferred_username?: string;
  email?: string;
  nonce?: string;
  /** In seconds, like `exp`. */
  iat?: number;
  exp?: number;
}

/** Returns no claims for other tokens. */
export function claimsOf(token: string): Claims {
  try {
    const payload = atob((token.split(".")[1] ?? "").replaceAll("-", "+").replaceAll("_", "/"));
    return { ...JSON.parse(new TextDecoder().decode(Uint8Array.from(payload, (byte) => byte.charCodeAt(0)))) };
  } catch {
    return {};
  }
}

export function base64url(data: string | Uint8Array): string {
  const bytes = typeof data === "string" ? new TextEncoder().encode(data) : data;
  return btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
}
