// Converts the attributes of `compare()`, such as `span.user.id` or `status`, to terms of the search box.
import { shortName } from "../../model/comparison";
import type { Term } from "../../model/terms";

/** Without its scope, an attribute with such a name would mean something else. */
const RESERVED = /^(service|trace|span|name|status|kind|duration|parse)$|^(span|resource|event)\./;

export function searchKey(attribute: string): string | undefined {
  if (attribute === "resource.service.name") return "service";
  if (["name", "status", "kind"].includes(attribute)) return attribute;
  const name = shortName(attribute);
  if (name === attribute) return undefined;
  return RESERVED.test(name) ? attribute : name;
}

export function searchTerm(attribute: string, value: string): Term | undefined {
  const key = searchKey(attribute);
  if (key) return { key, value };
  // The status message has no key, but a phrase finds it.
  return attribute === "statusMessage" && value ? { value } : undefined;
}
