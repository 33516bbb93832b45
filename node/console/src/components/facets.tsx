// The parts of a side list of fields or attributes, each of which expands to its most frequent values.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { CHARTED_VALUES_MAX, type NamedCount } from "../api/metrics";
import { param, setParams } from "../state/router";
import { Chip, IconButton } from "./controls";
import { Ranking } from "./display";
import { Icon } from "./Icon";

const VALUES_MAX = 200;

interface FacetProps {
  name: string;
  /** Replaces the name, except in the tooltip. */
  label?: string;
  startsOpen: boolean;
  /** Follows the label. */
  note?: ComponentChildren;
  /** Rendered only while the facet is open. */
  children: ComponentChildren;
}

export function Facet({ name, label = name, startsOpen, note, children }: FacetProps) {
  const [isOpen, setOpen] = useState(startsOpen);
  const isCharted = chartedField() === name;
  return (
    <div role="group" aria-label={label}>
      <div class="facet-header">
        <button class="side-item" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <Icon name={isOpen ? "down" : "right"} />
          <span class="truncate" title={name}>
            {label}
          </span>
          {note}
        </button>
        {(isOpen || isCharted) && (
          <IconButton
            icon="metrics"
            label={`Chart by ${label}`}
            isPressed={isCharted}
            onClick={() => setParams({ by: isCharted ? "" : name })}
          />
        )}
      </div>
      {isOpen && children}
    </div>
  );
}

/** Returns the field that the user chose to break down the page's volume chart. */
export function chartedField(): string | undefined {
  return param("by") || undefined;
}

export function ChartedField() {
  const field = chartedField();
  if (!field) return null;
  return <Chip text={`by ${field}, top ${CHARTED_VALUES_MAX} per bar`} onRemove={() => setParams({ by: "" })} />;
}

interface FacetValuesProps {
  /** Most frequent first. */
  items: NamedCount[];
  /** Whether there are more values than the list shows. */
  isTruncated: boolean;
  limit: number;
  onLimit(limit: number): void;
  /** Stands for the empty value. */
  emptyLabel: string;
  actions(value: string): ComponentChildren;
}

export function FacetValues({ items, isTruncated, limit, onLimit, emptyLabel, actions }: FacetValuesProps) {
  const label = ({ name }: NamedCount) => (
    <>
      <span class="truncate" title={name}>
        {name || <span class="muted">{emptyLabel}</span>}
      </span>
      <span class="hover-actions">{actions(name)}</span>
    </>
  );
  return (
    <>
      <Ranking items={items.slice(0, limit)} label={label} />
      {isTruncated && (
        <p class="footnote">
          {items.length > 0 ? `The ${Math.min(items.length, limit)} most frequent` : "All values are rare"}
          {limit < VALUES_MAX && (
            <button class="button" onClick={() => onLimit(VALUES_MAX)}>
              More values
            </button>
          )}
        </p>
      )}
    </>
  );
}
