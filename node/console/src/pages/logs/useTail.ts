// Keeps the newest lines of a live tail, and reconnects when the connection ends.
import { useEffect, useState } from "preact/hooks";
import { get, PROBE_PATH } from "../../api/http";
import { tailLogs, type LogLine, type TailMessage } from "../../api/logs";
import { SECOND } from "../../model/time";
import { useQuery } from "../../state/useQuery";

export const LINES_MAX = 500;
const RETRY_DELAY_MAX = 30 * SECOND;

export interface Tail {
  /** The latest arrival first, so that a late line is seen too. */
  lines: LogLine[];
  /** Also counts the lines that were evicted. */
  received: number;
  skipped: number;
  /** The latest reason why an unknown number of lines may be missing. */
  incomplete?: string;
}

export function useTail(query: string) {
  const [tail, setTail] = useState<Tail>({ lines: [], received: 0, skipped: 0 });
  const [connection, setConnection] = useState<{ isOpen: boolean; failure?: string }>({ isOpen: false });

  // A WebSocket hides the status 401. An ordinary request leads to the sign-in form if the token has expired.
  useQuery(connection.failure ? get(PROBE_PATH) : undefined, RETRY_DELAY_MAX);

  useEffect(() => {
    let retryDelay = SECOND;
    let timer: number | undefined;
    let position = "";
    let stop = connect();

    function connect() {
      return tailLogs(query, LINES_MAX, position, {
        onMessage(message) {
          retryDelay = SECOND;
          position = message.position;
          setConnection({ isOpen: true });
          setTail((tail) => append(tail, message));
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

function append(tail: Tail, { lines, skipped, incomplete }: TailMessage): Tail {
  // The ids of different messages can collide.
  const numbered = lines.map((line) => ({ ...line, id: `${line.id}-${tail.received}` }));
  return {
    lines: [...numbered, ...tail.lines].slice(0, LINES_MAX),
    received: tail.received + lines.length,
    skipped: tail.skipped + skipped,
    incomplete: incomplete ?? tail.incomplete,
  };
}
