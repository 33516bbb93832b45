// Finds the frames in the stack traces of common runtimes.

/** Text between frames, such as an exception's message, or consecutive frames. A frame can have several lines. */
export type StackPart = { message: string } | { frames: string[]; isInnermostLast: boolean };

const PYTHON_FRAME = /^[\s|]+File ".*", line \d+/;
const GO_LOCATION = /^\s+\S+\.(go|s):\d+/;
const RUST_FRAME = /^\s+\d+: +(0x[0-9a-f]+ - |<|\w+::|\w+$)/;
const OTHER_FRAMES = [
  /^\s+at \S/, // Java, JavaScript and .NET
  /^\s+\.\.\. \d+ (more|common frames omitted)/, // Java
  /^\s*(from )?\S+:\d+:in /, // Ruby
  /^#\d+ (\S+\(\d+\): |\{main\}|\[internal function\])/, // PHP
];

export function parseStack(text: string): StackPart[] {
  const lines = text.trimEnd().split(/\r?\n/);
  const parts: StackPart[] = [];
  for (let index = 0; index < lines.length;) {
    const line = lines[index] ?? "";
    const length = frameLength(lines, index);
    const last = parts.at(-1);
    if (length > 0) {
      const frame = lines.slice(index, index + length).join("\n");
      if (last && "frames" in last) last.frames.push(frame);
      else parts.push({ frames: [frame], isInnermostLast: PYTHON_FRAME.test(line) });
    } else if (last && "message" in last) last.message += `\n${line}`;
    else parts.push({ message: line });
    index += length || 1;
  }
  return parts;
}

/** Returns the number of lines of the frame that starts at `index`, or 0. */
function frameLength(lines: string[], index: number): number {
  const line = lines[index] ?? "";
  if (PYTHON_FRAME.test(line) || RUST_FRAME.test(line)) {
    // The source text or location follows, with a deeper indentation.
    const depth = (text = "") => (RUST_FRAME.test(text) ? 0 : text.search(/[^\s|]/));
    const own = line.search(/[^\s|]/);
    let end = index + 1;
    while (depth(lines[end]) > own) end++;
    return end - index;
  }
  if (/^\S/.test(line) && GO_LOCATION.test(lines[index + 1] ?? "")) return 2;
  return OTHER_FRAMES.some((frame) => frame.test(line)) ? 1 : 0;
}

export function isStackTrace(text: string): boolean {
  return text.includes("\n") && parseStack(text).some((part) => "frames" in part);
}

/** Returns the stack traces among the strings of a JSON text, by key. Their escaped line breaks make them unreadable. */
export function stackTracesInJson(text: string): [key: string, stack: string][] {
  const found: [string, string][] = [];
  try {
    JSON.parse(text, (key, value: unknown) => {
      if (typeof value === "string" && isStackTrace(value)) found.push([key, value]);
      return value;
    });
  } catch {
    // The text is not JSON.
  }
  return found;
}
