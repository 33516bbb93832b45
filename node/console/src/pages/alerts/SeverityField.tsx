// Selects the label `severity` of a rule.
import { SelectField } from "../../components/forms";
import type { Labels } from "../../model/series";

interface SeverityFieldProps {
  /** Its severity remains a choice, even if it is not a usual one. */
  saved: Labels;
  labels: Labels;
  onChange(labels: Labels): void;
}

export function SeverityField({ saved, labels, onChange }: SeverityFieldProps) {
  const names = new Set([saved.severity ?? "", "info", "warning", "critical"]);
  return (
    <SelectField
      label="Severity"
      value={labels.severity ?? ""}
      options={[...names].map((name) => [name, name])}
      onChange={(severity) => onChange({ ...labels, severity })}
    />
  );
}
