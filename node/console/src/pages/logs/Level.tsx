// The level of a log line, in the colour that the histogram gives it.
import { standardLevel } from "../../model/errors";
import { levelColor } from "../../model/plots";

export function Level({ level = "unknown" }: { level?: string }) {
  return (
    <span class="level" data-level={standardLevel(level)} style={{ borderColor: levelColor(level) }}>
      {level}
    </span>
  );
}
