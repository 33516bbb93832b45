// Saves the current view under a name.
import { useState } from "preact/hooks";
import { isBoard, save, savedItems } from "../../api/saved";
import { FormDialog, TextField } from "../../components/forms";
import { checkName, shortenName } from "../../model/board";
import { closeDialog } from "../../state/dialog";
import { pageLink, param, path } from "../../state/router";
import { withSearchDescription } from "../../state/search";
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
  const page = document.querySelector("h1")?.textContent ?? "";
  const subject = path.value === "metrics" && (param("q") || param("metric"));
  return shortenName(subject ? `${page}: ${subject}` : withSearchDescription(page));
}
