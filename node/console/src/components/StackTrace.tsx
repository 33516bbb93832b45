// A stack trace whose messages stand out, and whose outer frames are collapsed.
import { useMemo, useState } from "preact/hooks";
import { plural } from "../model/format";
import { parseStack } from "../model/stack";
import { Icon } from "./Icon";
import { Highlight } from "./text";

const FRAMES_COLLAPSED = 4;

/** Text without frames is shown as it is. `words` are highlighted, and their frames are not collapsed. */
export function StackTrace({ text, words = [] }: { text: string; words?: string[] }) {
  const parts = useMemo(() => parseStack(text), [text]);
  return (
    <div class="stack-trace" key={text}>
      {parts.map((part) =>
        "frames" in part ? (
          <Frames {...part} words={words} />
        ) : (
          <pre>
            <Highlight text={part.message} match={words} />
          </pre>
        ),
      )}
    </div>
  );
}

function Frames({ frames, isInnermostLast, words }: { frames: string[]; isInnermostLast: boolean; words: string[] }) {
  const inner = isInnermostLast ? frames.slice(-FRAMES_COLLAPSED) : frames.slice(0, FRAMES_COLLAPSED);
  const outer = isInnermostLast ? frames.slice(0, -FRAMES_COLLAPSED) : frames.slice(FRAMES_COLLAPSED);
  const [isOpen, setOpen] = useState(() =>
    words.some((word) => outer.join().toLowerCase().includes(word.toLowerCase())),
  );
  // The button would take as much room as one frame.
  const canCollapse = outer.length > 1;
  const toggle = canCollapse && (
    <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
      <Icon name={isOpen ? "minus" : "plus"} />
      {isOpen ? `Hide ${plural(outer.length, "frame")}` : `Show ${outer.length} more frames`}
    </button>
  );
  return (
    <>
      {isInnermostLast && toggle}
      <pre class="muted">
        <Highlight text={(isOpen || !canCollapse ? frames : inner).join("\n")} match={words} />
      </pre>
      {!isInnermostLast && toggle}
    </>
  );
}
