// The filters of a metric, and the selects that add one.
import { useState } from "preact/hooks";
import { labelValues, seriesSelectors } from "../../api/metrics";
import { Chip, Select, type Option } from "../../components/controls";
import { Result } from "../../components/states";
import type { Metric } from "../../model/metrics";
import { encodeFilter, type Filter } from "../../model/promql";
import { range } from "../../state/range";
import { useQuery } from "../../state/useQuery";
import { addFilter, selectedFilters, setFilters } from "./view";

const VALUES_MAX = 1000;

export function Filters({ metric, scope, labels }: { metric: Metric; scope: Filter[]; labels: string[] }) {
  const [label, setLabel] = useState("");
  const filters = selectedFilters();
  // The label's own filters would hide its other values.
  const others = [...scope, ...filters.filter((filter) => filter.label !== label)];
  return (
    <>
      {filters.map((filter) => (
        <Chip
          key={encodeFilter(filter)}
          text={encodeFilter(filter)}
          onRemove={() => setFilters(filters.filter((other) => other !== filter))}
        />
      ))}
      <Select label="Label" value={label} options={choices(labels)} onChange={setLabel} />
      {label && <Values key={label} label={label} selectors={seriesSelectors(metric, others)} />}
    </>
  );
}

/** A chosen value waits for its operator, so that the arrow keys can pass over values. */
function Values({ label, selectors }: { label: string; selectors: string[] }) {
  const [value, setValue] = useState("");
  const result = useQuery(labelValues(label, selectors, range.value, VALUES_MAX));
  return (
    <Result of={result}>
      {(values) => (
        <div class="row">
          <Select label="Value" value={value} options={choices(values)} onChange={setValue} />
          <button class="button" disabled={!value} onClick={() => addFilter({ label, operator: "=", value })}>
            Include
          </button>
          <button class="button" disabled={!value} onClick={() => addFilter({ label, operator: "!=", value })}>
            Exclude
          </button>
        </div>
      )}
    </Result>
  );
}

function choices(values: string[]): Option[] {
  return [["", "Select"], ...values.map((value): Option => [value, value])];
}
