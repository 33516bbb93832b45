// Saves the current view under a name.
import { useState } from "preact/hooks";
import { isBoard, save, savedItems } from "../../api/saved";
import { FormDialog, TextField } from "../../components/forms";
import { checkName } from "../../model/board";
import { closeDialog } from "../../state/dialog";
import { pageLink, param } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { storedLink } from "./links";

export function SaveDialog() {
  const [name, setName] = useState(suggestName);
  const existing = useQuery(savedItems()).data?.find((item) => item.name === name.trim() && !isBoard(item));

  async function submit() {
    await save(checkName(name), { kind: "view", link: storedLink() }, existing?.version);
    return (
      <p>
        Saved under{" "}
        <a href={pageLink("boards")} onClick={closeDialog}>
          Boards
        </a>
        .
      </p>
    );
  }
  return (
    <FormDialog title="Save this view" action={existing ? "Replace" : "Save"} onSubmit={submit} onClose={closeDialog}>
      <TextField label="Name" value={name} onChange={setName} autofocus />
      <p class="muted">
        {existing
          ? "A saved view has this name. Replace it, or choose another name."
          : "Everyone who can read this tenant will see the view, with its filters and time range."}
      </p>
    </FormDialog>
  );
}

function suggestName(): string {
  const page = document.querySelector("h1")?.textContent;
  return [page, param("text") || param("q")].filter(Boolean).join(": ").replace(/\s+/g, " ").slice(0, 60);
}
