// Keeps the newest lines of a live tail, and reconnects when the connection ends.
import { useEffect, useState } from "preact/hooks";
import { get, PROBE_PATH } from "../../api/http";
import { tailLogs, type LogLine } from "../../api/logs";
import { SECOND } from "../../model/time";
import { useQuery } from "../../state/useQuery";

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

  // A WebSocket hides the status 401. An ordinary request leads to the sign-in form if the token has expired.
  useQuery(connection.failure ? get(PROBE_PATH) : undefined, RETRY_DELAY_MAX);

  useEffect(() => {
    let retryDelay = SECOND;
    let timer: number | undefined;
    let stop = connect();

    function connect() {
      let messages = 0;
      return tailLogs(query, LINES_MAX, {
        onOpen() {
          retryDelay = SECOND;
          setConnection({ isOpen: true });
        },
        onLines(lines, hasGap) {
          const merge = messages++ === 0 ? restart : append;
          setTail((tail) => merge(tail, lines, hasGap));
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

/** The first message of a connection has the newest lines, some of which an earlier connection has delivered. */
function restart(tail: Tail, lines: LogLine[], hasGap: boolean): Tail {
  const identity = ({ unixNano, text }: LogLine) => `${unixNano} ${text}`;
  const known = new Set(tail.lines.map(identity));
  const unseen = lines.filter((line) => !known.has(identity(line)));
  return append(tail, unseen, hasGap);
}

function append(tail: Tail, lines: LogLine[], hasGap: boolean): Tail {
  // The ids of different messages can collide.
  const numbered = lines.map((line) => ({ ...line, id: `${line.id}-${tail.received}` }));
  return {
    lines: [...numbered, ...tail.lines].sort((a, b) => Number(b.unixNano - a.unixNano)).slice(0, LINES_MAX),
    received: tail.received + lines.length,
    hasGap: tail.hasGap || hasGap,
  };
}
