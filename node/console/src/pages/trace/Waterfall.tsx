// A tree of spans on a time axis, which renders only the rows near the viewport.
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { formatDuration } from "../../model/format";
import { replaceParams } from "../../state/router";
import { rowId, SpanRow, type Scale } from "./SpanRow";
import { visibleRows, type SpanNode, type TraceTree } from "./tree";
import { ROW_PIXELS, useVirtualRows } from "./useVirtualRows";

interface WaterfallProps {
  tree: TraceTree;
  scale: Scale;
  matches?: Set<SpanNode>;
  text: string;
  criticalIds: Set<string>;
  selected?: SpanNode;
}

function select(node: SpanNode | undefined) {
  if (node) replaceParams({ span: node.key });
}

export function Waterfall({ tree, scale, matches, text, criticalIds, selected }: WaterfallProps) {
  const [collapsed, setCollapsed] = useState(new Set<string>());
  const rows = useMemo(() => visibleRows(tree.nodes, collapsed, matches), [tree, collapsed, matches]);
  const viewport = useVirtualRows();
  const rendered = rows.slice(viewport.start, viewport.end);
  const index = selected ? rows.indexOf(selected) : -1;
  useLayoutEffect(() => viewport.reveal(index), [selected]);

  const isExpanded = (node: SpanNode) => node.children.length > 0 && !collapsed.has(node.key);
  const toggle = (node: SpanNode) => setCollapsed(toggled(collapsed, node.key));
  const move = (distance: number) => select(rows[Math.min(Math.max(index + distance, 0), rows.length - 1)]);
  const keys: Record<string, () => void> = {
    ArrowDown: () => move(1),
    ArrowUp: () => move(-1),
    PageDown: () => move(viewport.pageRows),
    PageUp: () => move(-viewport.pageRows),
    Home: () => move(-Infinity),
    End: () => move(Infinity),
    ArrowLeft: () => (selected && isExpanded(selected) ? toggle(selected) : select(selected?.parent)),
    ArrowRight: () => (selected && collapsed.has(selected.key) ? toggle(selected) : move(1)),
    Escape: () => replaceParams({ span: "" }),
  };
  function handleKey(event: KeyboardEvent) {
    const action = keys[event.key];
    if (!action || event.altKey || event.metaKey) return;
    event.preventDefault();
    action();
  }

  return (
    <>
      <Ruler scale={scale} />
      <div
        ref={viewport.ref}
        class="waterfall"
        role="tree"
        aria-label="Spans"
        tabIndex={0}
        aria-activedescendant={selected && rendered.includes(selected) ? rowId(selected) : undefined}
        onScroll={viewport.onScroll}
        onKeyDown={handleKey}
      >
        <div
          style={{
            height: `${rows.length * ROW_PIXELS}px`,
            paddingTop: `${Math.min(viewport.start, rows.length) * ROW_PIXELS}px`,
          }}
        >
          {rendered.map((node) => (
            <SpanRow
              key={node.key}
              node={node}
              scale={scale}
              color={tree.serviceColors.get(node.span.service)}
              text={text}
              isSelected={node === selected}
              isExpanded={isExpanded(node)}
              isCritical={criticalIds.has(node.span.span_id)}
              isDimmed={matches?.has(node) === false}
              onSelect={select}
              onToggle={toggle}
            />
          ))}
        </div>
      </div>
    </>
  );
}

function toggled(keys: Set<string>, key: string): Set<string> {
  const copy = new Set(keys);
  return copy.delete(key) ? copy : copy.add(key);
}

function Ruler({ scale }: { scale: Scale }) {
  return (
    <div class="ruler" aria-hidden="true">
      <span>Service and operation</span>
      <div>
        {[0, 0.25, 0.5, 0.75].map((share) => (
          <span>{formatDuration(scale.offsetMs + share * scale.durationMs)}</span>
        ))}
      </div>
      <span class="span-duration">Duration</span>
    </div>
  );
}
