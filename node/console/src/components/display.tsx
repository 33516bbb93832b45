// Small elements that display a value.
import type { ComponentChildren } from "preact";
import { formatCount, formatValue } from "../model/format";
import type { Series } from "../model/series";

export type Tone = "good" | "warning" | "bad" | "info" | "neutral";

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ComponentChildren }) {
  return (
    <span class="badge" data-tone={tone}>
      {children}
    </span>
  );
}

export function Swatch({ color }: { color: string | undefined }) {
  return <span class="swatch" style={{ background: color }} />;
}

/** A value with a bar; `share` is from 0 to 1. */
export function Meter({ share, children }: { share: number; children: ComponentChildren }) {
  return (
    <span class="meter">
      {children}
      <span class="meter-track" style={{ "--share": share || 0 }} />
    </span>
  );
}

export function Sparkline({ values, color }: { values: Series["values"]; color: string }) {
  const peak = Math.max(1, ...values.map((value) => value ?? 0));
  const bars = values.map((value, index) => `M${index} 1h.75v${-(value ?? 0) / peak}h-.75z`);
  return (
    <svg class="sparkline" viewBox={`0 0 ${values.length} 1`} preserveAspectRatio="none" aria-hidden="true">
      <path d={bars.join("")} fill={color} />
    </svg>
  );
}

/** A row of key figures, by label. */
export function Stats({ items }: { items: Record<string, ComponentChildren> }) {
  return (
    <dl class="stats">
      {Object.entries(items).map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

interface PropertiesProps<Value> {
  values: Record<string, Value>;
  actions?(name: string, value: Value): ComponentChildren;
}

export function Properties<Value>({ values, actions }: PropertiesProps<Value>) {
  const entries = Object.entries(values).sort(([a], [b]) => a.localeCompare(b));
  return (
    <dl class="properties">
      {entries.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>
            <span>{formatValue(value)}</span>
            <span class="hover-actions">{actions?.(name, value)}</span>
          </dd>
        </div>
      ))}
    </dl>
  );
}

interface RankingProps<Item> {
  items: Item[];
  label(item: Item): ComponentChildren;
  format?(value: number): string;
}

/** A list with a proportional bar behind each item. */
export function Ranking<Item extends { value: number }>({ items, label, format = formatCount }: RankingProps<Item>) {
  const peak = Math.max(...items.map(({ value }) => value));
  return (
    <ul class="ranking">
      {items.map((item) => (
        <li style={{ "--share": item.value / peak || 0 }}>
          {label(item)}
          <span class="ranking-value">{format(item.value)}</span>
        </li>
      ))}
    </ul>
  );
}
