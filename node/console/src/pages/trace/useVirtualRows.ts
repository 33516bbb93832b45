// Selects the rows of a long list that are in or near the viewport.
import { useRef, useState } from "preact/hooks";
import { useSize } from "../../components/useSize";

/** The same as the height of `.span-row`. */
export const ROW_PIXELS = 26;
const OVERSCAN_ROWS = 12;

export function useVirtualRows() {
  const ref = useRef<HTMLDivElement>(null);
  const [topRow, setTopRow] = useState(0);
  const pageRows = Math.ceil(useSize(ref).height / ROW_PIXELS);

  /** Scrolls just enough for a nearby row, and centres a distant one. */
  function reveal(index: number) {
    if (!ref.current || index < 0) return;
    const { scrollTop, clientHeight } = ref.current;
    const top = index * ROW_PIXELS;
    const nearest = Math.min(top, Math.max(scrollTop, top + ROW_PIXELS - clientHeight));
    ref.current.scrollTop = Math.abs(nearest - scrollTop) > clientHeight ? top - clientHeight / 2 : nearest;
  }
  return {
    ref,
    onScroll: () => setTopRow(Math.floor((ref.current?.scrollTop ?? 0) / ROW_PIXELS)),
    start: Math.max(0, topRow - OVERSCAN_ROWS),
    end: topRow + pageRows + OVERSCAN_ROWS,
    pageRows,
    reveal,
  };
}
