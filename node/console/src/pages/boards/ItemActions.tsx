// Renames, exports and deletes a board or a saved view.
import { useState } from "preact/hooks";
import { isBoard, remove, rename, type Saved } from "../../api/saved";
import { IconButton } from "../../components/controls";
import { download } from "../../components/download";
import { FormDialog, RenameDialog } from "../../components/forms";
import { checkName } from "../../model/board";
import { plural } from "../../model/format";
import { isWholeTenant } from "../../state/access";

interface ItemActionsProps {
  item: Saved;
  /** Receives the new name, or the empty string after a deletion. */
  onMoved?(name: string): void;
}

export function ItemActions({ item, onMoved }: ItemActionsProps) {
  // A dialog keeps the name, because the list may reload and put another item in this row.
  const [task, setTask] = useState<{ kind: "rename" | "delete"; target: Saved }>();
  const close = () => setTask(undefined);
  const target = task && task.target.name !== item.name ? task.target : item;
  const noun = isBoard(target) ? "board" : "view";

  async function renameTo(text: string) {
    const name = checkName(text);
    await rename(target.name, name);
    onMoved?.(name);
  }
  return (
    <div class="icon-row">
      {isWholeTenant.value && (
        <IconButton
          icon="edit"
          label={`Rename ${item.name}`}
          onClick={() => setTask({ kind: "rename", target: item })}
        />
      )}
      {isBoard(item) && <IconButton icon="download" label={`Export ${item.name}`} onClick={() => exportBoard(item)} />}
      {isWholeTenant.value && (
        <IconButton
          icon="trash"
          label={`Delete ${item.name}`}
          onClick={() => setTask({ kind: "delete", target: item })}
        />
      )}
      {task?.kind === "rename" && (
        <RenameDialog title={`Rename the ${noun}`} name={target.name} onRename={renameTo} onClose={close} />
      )}
      {task?.kind === "delete" && (
        <FormDialog
          title={`Delete the ${noun}`}
          action="Delete"
          onSubmit={() => remove(target).then(() => onMoved?.(""))}
          onClose={close}
        >
          <p>
            Delete <strong>{target.name}</strong>
            {isBoard(target) && ` and its ${plural(target.document.panels.length, "panel")}`} for all users? This cannot
            be undone.
          </p>
        </FormDialog>
      )}
    </div>
  );
}

function exportBoard({ name, document: board }: Saved) {
  download(`${name}.json`, `${JSON.stringify(board, null, 2)}\n`);
}
