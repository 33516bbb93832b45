// Selects one of the usual durations, or the initial one.
import { useState } from "preact/hooks";
import type { Option } from "../../components/controls";
import { SelectField } from "../../components/forms";
import { MINUTE, SECOND } from "../../model/time";
import { formatUnit } from "../../model/units";

interface DurationFieldProps {
  label: string;
  /** The usual choices. */
  minutes: number[];
  value: number;
  onChange(millis: number): void;
}

export function DurationField({ label, minutes, value, onChange }: DurationFieldProps) {
  const [initial] = useState(value);
  const choices = [...new Set([initial, ...minutes.map((count) => count * MINUTE)])].sort((a, b) => a - b);
  const text = (millis: number) => (millis > 0 ? formatUnit(millis / SECOND, "seconds") : "0 min");
  const options = choices.map((millis): Option => [`${millis}`, text(millis)]);
  return <SelectField label={label} value={`${value}`} options={options} onChange={(text) => onChange(Number(text))} />;
}
