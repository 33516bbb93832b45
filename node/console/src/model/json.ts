// Parses JSON without rounding 64-bit integers, which attributes often use for ids.

/** Integers beyond 2^53 become bigints, if the browser gives revivers the source text. */
export function parseJson(text: string): unknown {
  // A reviver is slow, and most responses do not need it.
  return /[:,[]-?\d{16}/.test(text) ? JSON.parse(text, reviveInteger) : JSON.parse(text);
}

function reviveInteger(_key: string, value: unknown, { source = "" } = {}): unknown {
  return typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? BigInt(source) : value;
}
