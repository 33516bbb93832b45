// Converts the attributes of `compare()`, such as `span.user.id` or `status`, to terms of the search box.
import { spanKey } from "../../model/fields";
import type { Term } from "../../model/terms";

export function searchKey(attribute: string): string | undefined {
  const [, scope, name = ""] = /^(span|resource)\.(.*)$/s.exec(attribute) ?? [];
  if (scope) return spanKey(scope, name);
  return ["name", "status", "kind"].includes(attribute) ? attribute : undefined;
}

export function searchTerm(attribute: string, value: string): Term | undefined {
  const key = searchKey(attribute);
  if (key) return { key, value };
  // The status message has no key, but a phrase finds it.
  return attribute === "statusMessage" && value ? { value } : undefined;
}
