// Selects one service, or all.
import type { Query } from "../api/http";
import { param, setParams } from "../state/router";
import { useQuery } from "../state/useQuery";
import { Select, type Option } from "./controls";

interface ServiceSelectProps {
  names: Query<string[]>;
  /** With `onChange`, replaces the URL parameter `service`. */
  value?: string;
  onChange?(service: string): void;
}

export function ServiceSelect({
  names,
  value = param("service"),
  onChange = (service) => setParams({ service }),
}: ServiceSelectProps) {
  const options = ["", ...(useQuery(names).data ?? [])].map((name): Option => [name, name || "All"]);
  return <Select label="Service" value={value} options={options} onChange={onChange} />;
}
