// The columns of the Logs page, which live in the URL.
import type { LogLine } from "../../api/logs";
import { TENANT_LABEL } from "../../model/tenants";
import { paramList, setParams } from "../../state/router";

/** The titles of the columns that the user cannot remove. */
export const FIXED_COLUMNS = new Map([
  [TENANT_LABEL, "Tenant"],
  ["service_name", "Service"],
]);

export function currentColumns(lines: LogLine[]): string[] {
  const tenant = lines.some(({ fields }) => fields[TENANT_LABEL]) ? [TENANT_LABEL] : [];
  return [...new Set([...tenant, "service_name", ...paramList("column")])];
}

export function toggleColumn(field: string) {
  const columns = paramList("column");
  setParams({ column: columns.includes(field) ? columns.filter((column) => column !== field) : [...columns, field] });
}
