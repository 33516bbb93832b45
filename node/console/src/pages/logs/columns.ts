// The columns of the Logs page, which live in the URL.
import { paramList, setParams } from "../../state/router";

export function currentColumns(): string[] {
  return [...new Set(["service_name", ...paramList("column")])];
}

export function toggleColumn(field: string) {
  const columns = paramList("column");
  setParams({ column: columns.includes(field) ? columns.filter((column) => column !== field) : [...columns, field] });
}
