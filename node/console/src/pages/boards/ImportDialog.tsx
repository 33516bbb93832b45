// Creates a board from an exported file.
import { useState } from "preact/hooks";
import { save } from "../../api/saved";
import { FormDialog, TextField } from "../../components/forms";
import { checkName, parseBoard } from "../../model/board";
import { navigate } from "../../state/router";
import { boardLink } from "./links";

/** Far more than the server accepts. It only keeps a wrongly chosen file from freezing the tab. */
const FILE_BYTES_MAX = 1 << 20;

export function ImportDialog({ onClose }: { onClose(): void }) {
  const [file, setFile] = useState<File>();
  const [name, setName] = useState<string>();
  const shownName = name ?? file?.name.replace(/\.json$/i, "") ?? "";

  async function submit() {
    if (!file || file.size > FILE_BYTES_MAX) throw new Error("Choose an exported board, which has at most 64 KiB.");
    const board = checkName(shownName);
    await save(board, parseBoard(await file.text()));
    navigate(boardLink(board));
  }
  return (
    <FormDialog title="Import a board" action="Import" onSubmit={submit} onClose={onClose}>
      <label>
        JSON file
        <input type="file" required accept=".json" onChange={(event) => setFile(event.currentTarget.files?.[0])} />
      </label>
      <TextField label="Name" value={shownName} onChange={setName} />
    </FormDialog>
  );
}
