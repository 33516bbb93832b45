// One row of the waterfall.
import { Badge, Swatch } from "../../components/display";
import { Icon } from "../../components/Icon";
import { Highlight } from "../../components/text";
import { formatDuration } from "../../model/format";
import { hasFailed, tenantOf, type SpanNode } from "./tree";

/** The part of the trace that the time axis shows. */
export interface Scale {
  offsetMs: number;
  durationMs: number;
}

interface SpanRowProps {
  node: SpanNode;
  scale: Scale;
  color?: string;
  text: string;
  isSelected: boolean;
  isExpanded: boolean;
  isCritical: boolean;
  isDimmed: boolean;
  onSelect(node: SpanNode): void;
  onToggle(node: SpanNode): void;
}

export function rowId({ key }: SpanNode): string {
  return `span-${key}`;
}

export function SpanRow({ node, scale, color, text, onSelect, onToggle, ...state }: SpanRowProps) {
  const { span, depth, offsetMs } = node;
  const isParent = node.children.length > 0;
  const tenant = tenantOf(span);
  const entersTenant = tenant !== (node.parent ? tenantOf(node.parent.span) : "");
  const percent = (time: number) => (100 * (time - scale.offsetMs)) / scale.durationMs;
  const left = Math.max(0, percent(offsetMs));
  const width = Math.min(100, percent(offsetMs + span.duration_ms)) - left;
  return (
    <div
      id={rowId(node)}
      class="span-row"
      role="treeitem"
      aria-level={depth + 1}
      aria-selected={state.isSelected}
      aria-expanded={isParent ? state.isExpanded : undefined}
      data-dimmed={state.isDimmed}
      onClick={() => onSelect(node)}
    >
      <div class="span-name" style={{ "--depth": depth }}>
        <span class="span-toggle" onClick={() => isParent && onToggle(node)}>
          {isParent && <Icon name={state.isExpanded ? "down" : "right"} />}
        </span>
        <Swatch color={color} />
        <span class="truncate" title={`${span.service}: ${span.name}`}>
          <span class="muted">
            <Highlight text={span.service} match={text} />
          </span>{" "}
          <Highlight text={span.name} match={text} />
        </span>
        {entersTenant && <Badge>{tenant}</Badge>}
        {hasFailed(node) && (
          <span class="bad" role="img" aria-label="failed">
            <Icon name="alert" />
          </span>
        )}
      </div>
      <div class="span-track">
        {width >= 0 && (
          <span
            class="span-bar"
            data-critical={state.isCritical}
            style={{ left: `${left}%`, width: `${width}%`, background: color }}
          />
        )}
      </div>
      <span class="span-duration">{formatDuration(span.duration_ms)}</span>
    </div>
  );
}
