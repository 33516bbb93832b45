// Edits one of the usual alerts of a service, and saves them.
import { useState } from "preact/hooks";
import { putRule, type Rule } from "../../api/rules";
import { FormDialog } from "../../components/forms";
import { templateText } from "../../model/alert";
import { durationLiteral } from "../../model/source";
import { SECOND } from "../../model/time";
import { usualName, usualRule, type UsualAlert, type UsualKind } from "../../model/usual";
import { SeverityField } from "./SeverityField";

const THRESHOLD_LABELS: Partial<Record<UsualKind, string>> = {
  errors: "Above (%)",
  latency: "p95 above (ms)",
  traffic: "For (min)",
};

export interface SavedRule {
  rule: Rule;
  version?: string;
}

/** Keeps what the user has changed in the `saved` rule. With its `version`, fails if that has changed since. */
export function saveUsualAlert({ kind, service, threshold }: UsualAlert, saved?: SavedRule): Promise<void> {
  const { severity, summary, unit, ...rule } = usualRule(kind, service, threshold);
  const labels = { severity, service_name: templateText(service), ...saved?.rule.labels };
  const hasSymptom = kind === "errors" || kind === "latency";
  const annotations = {
    ...saved?.rule.annotations,
    summary,
    ...(unit && { unit }),
    ...(hasSymptom && { symptom: kind }),
  };
  const seconds = saved?.rule.duration;
  const hold = saved ? (seconds ? durationLiteral(seconds * SECOND) : undefined) : rule.for;
  const definition = { language: "promql", expr: rule.expr, for: hold, labels, annotations } as const;
  return putRule(usualName(kind, service), definition, true, saved?.version);
}

interface EditorProps extends SavedRule {
  alert: UsualAlert;
  onClose(): void;
}

export function UsualAlertEditor({ alert, rule, version, onClose }: EditorProps) {
  const [threshold, setThreshold] = useState(`${alert.threshold}`);
  const [labels, setLabels] = useState(rule.labels);
  const submit = () =>
    saveUsualAlert({ ...alert, threshold: Number(threshold) }, { rule: { ...rule, labels }, version });
  return (
    <FormDialog title={`Edit ${rule.name}`} action="Save" onSubmit={submit} onClose={onClose}>
      <div class="fields">
        <UsualThreshold kind={alert.kind} value={threshold} onChange={setThreshold} />
        <SeverityField saved={rule.labels} labels={labels} onChange={setLabels} />
      </div>
    </FormDialog>
  );
}

interface ThresholdProps {
  kind: UsualKind;
  value: string;
  isDisabled?: boolean;
  onChange(value: string): void;
}

export function UsualThreshold({ kind, value, isDisabled, onChange }: ThresholdProps) {
  const label = THRESHOLD_LABELS[kind];
  if (!label) return null;
  return (
    <label>
      {label}
      <input
        type="number"
        step="any"
        min={kind === "traffic" ? 1 : 0}
        max={kind === "errors" ? 100 : undefined}
        required
        disabled={isDisabled}
        value={value}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </label>
  );
}
