// Shows new lines as they arrive, and holds still while the user reads.
import type { RefObject } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Badge } from "../../components/display";
import { Icon } from "../../components/Icon";
import { Empty, Notice } from "../../components/states";
import { plural } from "../../model/format";
import { viewLink } from "../../state/router";
import { currentWords } from "../../state/search";
import { currentColumns } from "./columns";
import { LogTable } from "./LogTable";
import { LINES_MAX, useTail } from "./useTail";

export function LiveTail({ query }: { query: string }) {
  const { tail, isOpen, failure } = useTail(query);
  const list = useRef<HTMLDivElement>(null);
  const [isPaused, setPaused] = useState(false);
  const [openId, setOpenId] = useState("");
  const isReading = useIsReading(list);

  const shown = useRef(tail);
  const isHeld = isPaused || openId !== "" || (isReading && shown.current.lines.length > 0);
  // These lines were evicted before they were ever shown.
  const unseen = useRef(0);
  if (!isHeld) {
    unseen.current += Math.max(0, tail.received - shown.current.received - LINES_MAX);
    shown.current = tail;
  }
  const { lines, received, incomplete } = shown.current;
  const skipped = shown.current.skipped + unseen.current;

  function resume(event: { currentTarget: HTMLElement }) {
    event.currentTarget.focus();
    setPaused(false);
    setOpenId("");
    getSelection()?.removeAllRanges();
    list.current?.scrollTo(0, 0);
  }
  return (
    <>
      <div class="toolbar">
        <Badge tone={!isOpen ? "warning" : isHeld ? "info" : "good"}>
          {!isOpen ? "Connecting" : isHeld ? "Holding" : "Live"}
        </Badge>
        <span class="muted truncate">
          {failure ??
            (isHeld ? plural(tail.received - received, "new line") : "Point at the lines to hold them still.")}
        </span>
        <div class="actions">
          {/* If the button took the focus on mouse down, the hold could end, and the click would pause. */}
          <button
            class="button"
            onMouseDown={(event) => event.preventDefault()}
            onClick={isHeld ? resume : () => setPaused(true)}
          >
            <Icon name={isHeld ? "play" : "pause"} />
            {isHeld ? "Resume" : "Pause"}
          </button>
        </div>
      </div>
      {(skipped > 0 || incomplete) && (
        <Notice tone="warning">
          <p>
            {skipped > 0 && `The tail skipped ${plural(skipped, "line")}. `}
            {incomplete && `The tail is incomplete: ${incomplete}. `}
            <a href={viewLink({ tab: "" })}>Search the stored lines</a>
          </p>
        </Notice>
      )}
      <div ref={list} class="scroll live-tail">
        {lines.length > 0 ? (
          <LogTable
            lines={lines}
            columns={currentColumns(lines)}
            words={currentWords()}
            openId={openId}
            onOpen={setOpenId}
          />
        ) : (
          <Empty title="Waiting for lines" />
        )}
      </div>
    </>
  );
}

/** Returns whether the user points at the element, has scrolled it, or has the keyboard focus or a selection in it. */
function useIsReading(ref: RefObject<HTMLElement | null>): boolean {
  const [isReading, setReading] = useState(false);
  useEffect(() => {
    const element = ref.current;
    if (!element) return;
    const update = () => {
      const selection = getSelection();
      const hasSelection = selection?.type === "Range" && element.contains(selection.anchorNode);
      setReading(hasSelection || element.scrollTop > 0 || element.matches(":hover, :has(:focus-visible)"));
    };
    const controller = new AbortController();
    for (const type of ["mouseover", "mouseout", "scroll", "focusin", "focusout", "selectionchange"]) {
      document.addEventListener(type, update, { capture: true, signal: controller.signal });
    }
    return () => controller.abort();
  }, []);
  return isReading;
}
