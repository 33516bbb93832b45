// Creates an SLO, or edits one.
import { useState } from "preact/hooks";
import { serviceStatistics } from "../../api/services";
import { putSlo, type Slo } from "../../api/slos";
import type { Option } from "../../components/controls";
import { FormDialog, SelectField, TextField } from "../../components/forms";
import { Icon } from "../../components/Icon";
import { checkName } from "../../model/board";
import { formatCount, formatNumber } from "../../model/format";
import { DAY, endingAt } from "../../model/time";
import { navigate, now, pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { NoDestination } from "../alerts/NoDestination";
import { draftOf, suggestName, toSlo, type Draft } from "./draft";

const KINDS: [Draft["kind"], string][] = [
  ["availability", "Availability: requests succeed"],
  ["latency", "Latency: requests are fast"],
  ["ratio", "A ratio of two queries"],
];

export function AddSloButton({ service }: { service?: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button class="button" onClick={() => setOpen(true)}>
        <Icon name="target" />
        Add SLO
      </button>
      {isOpen && <SloDialog initial={{ name: "", objective: 99.9, service }} onClose={() => setOpen(false)} />}
    </>
  );
}

/** An SLO without a name is new. */
export function SloDialog({ initial, version, onClose }: { initial: Slo; version?: string; onClose(): void }) {
  const isNew = initial.name === "";
  const [draft, setDraft] = useState(draftOf(initial));
  const [typedName, setTypedName] = useState(isNew ? undefined : initial.name);
  const name = typedName ?? suggestName(draft);
  const bind = (key: Exclude<keyof Draft, "labels">) => ({
    value: draft[key],
    onChange: (value: string) => setDraft({ ...draft, [key]: value }),
  });

  async function submit() {
    const slo = toSlo(checkName(name), draft);
    await putSlo(slo, !isNew, version);
    navigate(pageLink("slos", { name: slo.name }));
  }
  const allowed = 1 - Number(draft.objective) / 100;
  return (
    <FormDialog
      title={isNew ? "Add SLO" : `Edit ${name}`}
      action={isNew ? "Create" : "Save"}
      onSubmit={submit}
      onClose={onClose}
    >
      <SelectField label="Measure" options={KINDS} {...bind("kind")} />
      {draft.kind === "ratio" ? (
        <>
          <TextField
            label="Bad events per second"
            placeholder='rate(jobs_total{result="failed"}[$window])'
            {...bind("errors")}
          />
          <TextField label="All events per second" placeholder="rate(jobs_total[$window])" {...bind("total")} />
          <small>Both are PromQL, with $window as the range of each rate.</small>
        </>
      ) : (
        <SubjectFields draft={draft} onChange={setDraft} />
      )}
      <div class="fields">
        {draft.kind === "latency" && <TextField label="At most" placeholder="300ms" {...bind("latency")} />}
        <TextField label="Objective (%)" type="number" {...bind("objective")} />
        <SelectField label="Period" options={choices(["7d", "28d", "30d", "90d"], draft.period)} {...bind("period")} />
      </div>
      {isNew && <TextField label="Name" value={name} onChange={setTypedName} />}
      {allowed > 0 && allowed < 1 && (
        <small>
          The error budget is {formatNumber(allowed * 100)}% of the events, or 1 in {formatCount(1 / allowed)}. A
          critical alert fires if it burns fast, and a warning if it burns slowly.
        </small>
      )}
      <NoDestination isInForm />
    </FormDialog>
  );
}

function SubjectFields({ draft, onChange }: { draft: Draft; onChange(draft: Draft): void }) {
  const { service, operation } = draft;
  const lastDay = endingAt(now.value, DAY);
  const services = useQuery(serviceStatistics(lastDay)).data?.services ?? [];
  const [own] = useQuery(service ? serviceStatistics(lastDay, service) : undefined).data?.services ?? [];
  const serviceNames = services.map(({ name }) => name);
  const operations = own?.name === service ? own.operations.map(({ name }) => name) : [];
  return (
    <div class="fields">
      <SelectField
        label="Service"
        value={service}
        options={[["", "Select…"], ...choices(serviceNames.sort(), service)]}
        onChange={(service) => onChange({ ...draft, service, operation: "" })}
      />
      <SelectField
        label="Operation"
        value={operation}
        options={[["", "All requests"], ...choices(operations.sort(), operation)]}
        onChange={(operation) => onChange({ ...draft, operation })}
      />
    </div>
  );
}

/** Includes the current value, which may have no recent data. */
function choices(values: string[], current: string): Option[] {
  return [...new Set([...values, current])].filter(Boolean).map((value) => [value, value]);
}
