// Adds a chart, or the search that it counts, to a new or existing board.
import { useState } from "preact/hooks";
import { changeBoard, isBoard, savedItems } from "../../api/saved";
import type { Option } from "../../components/controls";
import { FormDialog, SelectField, TextField } from "../../components/forms";
import { addPanel, checkName, EMPTY_BOARD, hasServiceVariable, shortenName, type BoardPanel } from "../../model/board";
import { selectedService, selectsAllServices, withServiceVariable } from "../../model/source";
import { parseDuration } from "../../model/time";
import { closeDialog, type ChartSubject } from "../../state/dialog";
import { rangeText } from "../../state/range";
import { useQuery } from "../../state/useQuery";
import { boardLink, storedLink } from "./links";

const NEW_BOARD: Option = ["", "New board"];

/** Charts are usually pinned in a row, to the same board. */
let recentBoard = "";

export function PinDialog({ chart: { title: suggestedTitle, source, bars, unit, plot } }: { chart: ChartSubject }) {
  const saved = useQuery(savedItems());
  const items = (saved.data ?? []).filter(isBoard);
  const boards = items.map(({ name }) => name);
  const [choice, setChoice] = useState<string>();
  const [newName, setNewName] = useState("My board");
  const [typedTitle, setTitle] = useState<string>();
  const [content, setContent] = useState("chart");
  const [variableChoice, setWantsVariable] = useState<boolean>();
  const board = choice ?? (boards.includes(recentBoard) ? recentBoard : (boards[0] ?? ""));
  const search = content === "list" ? source.search : undefined;
  const query = search ?? source.query;
  const service = selectedService(query);
  const scope = service ?? (selectsAllServices(query) ? "all services" : undefined);
  const baseTitle = typedTitle ?? (search ? suggestedTitle.replace(" over time", "") : suggestedTitle);
  // A title that names the service would be wrong for another one.
  const namesService = service !== undefined && baseTitle.includes(service);
  // By default, the panel shows on the board what it shows here.
  const target = items.find(({ name }) => name === board)?.document;
  const opensWithOther = target !== undefined && hasServiceVariable(target) && target.service !== service;
  const wantsVariable = variableChoice ?? !(namesService || opensWithOther);
  const prefix = service && !wantsVariable && !namesService ? `${service}: ` : "";
  const title = typedTitle ?? shortenName(prefix + baseTitle);

  async function submit() {
    const name = board || checkName(newName);
    const hasVariable = scope && wantsVariable;
    const panel: BoardPanel = {
      title,
      language: source.language,
      query: hasVariable ? withServiceVariable(query) : query,
      display: search ? "list" : bars ? "bars" : "lines",
      unit: (!search && unit) || undefined,
      ...(!search && plot && { legend: plot.name, color: plot.color }),
      // The current view would not follow the board's service.
      link: hasVariable ? undefined : storedLink({ range: "" }),
    };
    const range = parseDuration(rangeText.value) ? rangeText.value : undefined;
    await changeBoard(
      name,
      (current) => addPanel(current, panel, service),
      board ? undefined : { ...EMPTY_BOARD, range },
    );
    recentBoard = name;
    return (
      <p>
        Pinned to{" "}
        <a href={boardLink(name, { service: hasVariable ? service : "" })} onClick={closeDialog}>
          {name}
        </a>
        .
      </p>
    );
  }
  const contents: Option[] = [
    ["chart", "The chart"],
    ["list", `A list of the matching ${source.language === "logql" ? "lines" : "spans"}`],
  ];
  return (
    <FormDialog title="Pin to board" action="Pin" onSubmit={submit} onClose={closeDialog}>
      <TextField label="Title" value={title} onChange={setTitle} autofocus />
      {source.search && <SelectField label="Show" value={content} options={contents} onChange={setContent} />}
      {boards.length > 0 && (
        <SelectField
          label="Board"
          value={board}
          options={[...boards.map((name): Option => [name, name]), NEW_BOARD]}
          onChange={setChoice}
        />
      )}
      {!board && !(saved.isLoading && !saved.data) && (
        <TextField label="Name of the new board" value={newName} onChange={setNewName} />
      )}
      {scope && (
        <label class="checkbox">
          <input type="checkbox" checked={wantsVariable} onChange={() => setWantsVariable(!wantsVariable)} />
          Follow the board’s service instead of always showing {scope}
        </label>
      )}
    </FormDialog>
  );
}
