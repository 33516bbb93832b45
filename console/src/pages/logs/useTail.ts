// Keeps the newest lines of a live tail, and reconnects when the connection ends.
import { useEffect, useState } from "preact/hooks";
import { tailLogs, type LogLine } from "../../api/logs";
import { SECOND } from "../../model/time";

const LINES_MAX = 500;
const RETRY_DELAY_MAX = 30 * SECOND;

export interface Tail {
  /** The newest first. */
  lines: LogLine[];
  /** Also counts the lines that were evicted. */
  received: number;
  hasGap: boolean;
}

export function useTail(query: string) {
  const [tail, setTail] = useState<Tail>({ lines: [], received: 0, hasGap: false });
  const [connection, setConnection] = useState<{ isOpen: boolean; failure?: string }>({ isOpen: false });

  useEffect(() => {
    let resumeAt: bigint | undefined;
    let retryDelay = SECOND;
    let timer: number | undefined;
    let stop = connect();

    function connect() {
      return tailLogs(query, resumeAt, LINES_MAX, {
        onOpen() {
          retryDelay = SECOND;
          setConnection({ isOpen: true });
        },
        onLines(lines, hasGap) {
          const [newest] = lines;
          if (newest && newest.unixNano >= (resumeAt ?? 0n)) resumeAt = newest.unixNano + 1n;
          setTail((tail) => prepend(tail, lines, hasGap));
        },
        onClose(reason) {
          setConnection({ isOpen: false, failure: reason || "the connection failed" });
          timer = window.setTimeout(() => (stop = connect()), retryDelay);
          retryDelay = Math.min(2 * retryDelay, RETRY_DELAY_MAX);
        },
      });
    }
    return () => {
      clearTimeout(timer);
      stop();
    };
  }, [query]);

  return { tail, ...connection };
}

function prepend(tail: Tail, lines: LogLine[], hasGap: boolean): Tail {
  // The ids of different messages can collide.
  const numbered = lines.map((line, index) => ({ ...line, id: `${tail.received + index}` }));
  return {
    lines: [...numbered, ...tail.lines].slice(0, LINES_MAX),
    received: tail.received + lines.length,
    hasGap: tail.hasGap || hasGap,
  };
}
