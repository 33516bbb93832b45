// The columns that all tables of the Usage page share.
import { useState } from "preact/hooks";
import type { Size } from "../../api/usage";
import { CopyButton, IconButton } from "../../components/controls";
import { Meter } from "../../components/display";
import { Dialog } from "../../components/layout";
import { numberColumn, type Column } from "../../components/Table";
import { ABSENT, formatBytes, formatPercent } from "../../model/format";

export function sizeColumns(totalBytes: number): Column<Size>[] {
  const share = ({ bytes }: Size) => (totalBytes > 0 ? bytes / totalBytes : 0);
  return [
    numberColumn("Size", ({ bytes }) => bytes, formatBytes),
    { ...numberColumn("Share", share), cell: (row) => <Meter share={share(row)}>{formatPercent(share(row))}</Meter> },
    numberColumn("Last day", (row) => row.last_day_bytes, formatBytes),
  ];
}

/** `title` states the effect of the commands. */
export function commandColumn(title: string): Column<{ command: string | null }> {
  return { title: "To reduce", cell: ({ command }) => (command ? <Command title={title} text={command} /> : ABSENT) };
}

function Command({ title, text }: { title: string; text: string }) {
  const [isShown, setShown] = useState(false);
  return (
    <div class="command">
      <IconButton icon="terminal" label="Show the command" onClick={() => setShown(true)} />
      <CopyButton label="Copy the command" text={text} />
      {isShown && (
        <Dialog
          title={title}
          actions={<CopyButton label="Copy the command" text={text} />}
          onClose={() => setShown(false)}
        >
          <pre class="snippet">{text}</pre>
          <p class="footnote">
            <span>
              This command changes nothing. With <code>--yes</code> instead of <code>--dry-run</code>, it deletes data
              permanently.
            </span>
          </p>
        </Dialog>
      )}
    </div>
  );
}
