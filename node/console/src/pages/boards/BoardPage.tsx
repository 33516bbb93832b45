// A board: its panels, with a shared time range and service.
import { useLayoutEffect, useState } from "preact/hooks";
import { changeBoard, isBoard, savedItems, type Saved } from "../../api/saved";
import { serviceNames } from "../../api/services";
import { IconButton, Toggle } from "../../components/controls";
import { FormDialog, useWrite, WriteFailure } from "../../components/forms";
import { Page } from "../../components/layout";
import { ServiceSelect } from "../../components/ServiceSelect";
import { Empty, Result } from "../../components/states";
import { TimeControls } from "../../components/TimeControls";
import {
  addPanel,
  hasServiceVariable,
  movePanel,
  removePanel,
  replacePanel,
  type Board,
  type PanelPosition,
} from "../../model/board";
import { parseDuration } from "../../model/time";
import { isWholeTenant } from "../../state/access";
import { DEFAULT_RANGE, range, rangeText } from "../../state/range";
import { pageLink, param, replaceParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { ItemActions } from "./ItemActions";
import { PanelDialog } from "./PanelDialog";
import { PanelView } from "./PanelView";

export function BoardPage({ name }: { name: string }) {
  const result = useQuery(savedItems());
  const item = result.data?.filter(isBoard).find((item) => item.name === name);
  // The defaults belong in the URL, from which the controls and links take them. Once it has a range, an absent
  // service means all services.
  const defaults = param("range") ? undefined : item?.document;
  useLayoutEffect(() => {
    if (defaults)
      replaceParams({ range: defaults.range || DEFAULT_RANGE, service: param("service") || defaults.service });
  }, [defaults]);

  const parent = { title: "Boards", href: pageLink("boards") };
  const notFound = (
    <Empty title="This board does not exist">
      It was renamed or deleted, or belongs to another tenant. <a href={parent.href}>Show all boards</a>
    </Empty>
  );
  return (
    <Page title={name} parent={parent} actions={<TimeControls />} canSave={false}>
      <Result of={result}>{() => (item ? !defaults && <Content item={item} /> : notFound)}</Result>
    </Page>
  );
}

function Content({ item }: { item: Saved<Board> }) {
  const { name, document: board } = item;
  const [isEditing, setEditing] = useState(false);
  const [task, setTask] = useState<(PanelPosition & { kind: "edit" | "remove" }) | { kind: "add" }>();
  const { error, run } = useWrite();
  const close = () => setTask(undefined);
  const change = (apply: (board: Board) => Board) => changeBoard(name, apply);
  const hasVariable = hasServiceVariable(board);
  const service = hasVariable ? param("service") : "";
  const isOtherService = hasVariable && service !== (board.service ?? "");
  const isOtherRange = parseDuration(rangeText.value) && rangeText.value !== (board.range ?? DEFAULT_RANGE);

  function controls(position: PanelPosition) {
    const move = (offset: number) => run(() => change((current) => movePanel(current, position, offset)));
    return (
      <div class="icon-row">
        {position.index > 0 && <IconButton icon="left" label="Move earlier" onClick={() => move(-1)} />}
        {position.index < board.panels.length - 1 && (
          <IconButton icon="right" label="Move later" onClick={() => move(1)} />
        )}
        <IconButton icon="edit" label="Edit the panel" onClick={() => setTask({ kind: "edit", ...position })} />
        <IconButton icon="trash" label="Remove the panel" onClick={() => setTask({ kind: "remove", ...position })} />
      </div>
    );
  }
  // A panel keeps its key, and so its data, when it moves.
  const contents = board.panels.map((panel) => JSON.stringify(panel));
  const keys = contents.map((text, index) => text + contents.slice(0, index).filter((other) => other === text).length);
  return (
    <div class="stack">
      <div class="row">
        {hasVariable && <ServiceSelect names={serviceNames(range.value)} />}
        <div class="actions">
          {isEditing && isOtherRange && (
            <button class="button" onClick={() => run(() => change((old) => ({ ...old, range: rangeText.value })))}>
              Open with the last {rangeText.value}
            </button>
          )}
          {isEditing && isOtherService && (
            <button
              class="button"
              onClick={() => run(() => change((old) => ({ ...old, service: service || undefined })))}
            >
              Open with {service || "all services"}
            </button>
          )}
          {isEditing && (
            <button class="button" onClick={() => setTask({ kind: "add" })}>
              Add a panel
            </button>
          )}
          {isWholeTenant.value && (
            <Toggle isOn={isEditing} onChange={setEditing}>
              Edit panels
            </Toggle>
          )}
          <ItemActions item={item} onMoved={(board) => replaceParams({ board })} />
        </div>
      </div>
      <WriteFailure error={error} />
      {board.panels.length === 0 && <Empty title="This board has no panels">Pin any chart to add one.</Empty>}
      <div class="board">
        {board.panels.map((panel, index) => (
          <PanelView
            key={keys[index]}
            panel={panel}
            service={service}
            controls={isEditing ? controls({ panel, index }) : undefined}
          />
        ))}
      </div>
      {task?.kind === "add" && (
        <PanelDialog onSave={(panel) => change((current) => addPanel(current, panel))} onClose={close} />
      )}
      {task?.kind === "edit" && (
        <PanelDialog
          panel={task.panel}
          onSave={(panel) => change((current) => replacePanel(current, task, panel))}
          onClose={close}
        />
      )}
      {task?.kind === "remove" && (
        <FormDialog
          title="Remove the panel"
          action="Remove"
          onSubmit={() => change((current) => removePanel(current, task))}
          onClose={close}
        >
          <p>
            Remove <strong>{task.panel.title}</strong> from this board for all users?
          </p>
        </FormDialog>
      )}
    </div>
  );
}
