// The list of a tenant's boards and saved views, or the board that the URL selects.
import { useState } from "preact/hooks";
import { isBoard, savedItems, type Saved } from "../../api/saved";
import { Icon } from "../../components/Icon";
import { Page, Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { isWholeTenant } from "../../state/access";
import { param } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { BoardPage } from "./BoardPage";
import { ImportDialog } from "./ImportDialog";
import { ItemActions } from "./ItemActions";
import { boardLink, restoredLink } from "./links";

const COLUMNS: Column<Saved>[] = [
  {
    title: "Name",
    kind: "wide",
    cell: ({ name, document }) => (
      <a href={document.kind === "board" ? boardLink(name) : restoredLink(document.link)}>{name}</a>
    ),
  },
  secondary({ title: "Content", cell: (item) => <span class="muted">{describe(item)}</span> }),
  { title: "Actions", cell: (item) => <ItemActions item={item} /> },
];

export function BoardsPage() {
  return param("board") ? <BoardPage key={param("board")} name={param("board")} /> : <Listing />;
}

function Listing() {
  const result = useQuery(savedItems());
  const [isImporting, setImporting] = useState(false);
  const noBoards = (
    <Empty title="No boards yet">
      {isWholeTenant.value && (
        <>
          Select <Icon name="pin" /> <strong>Pin to board</strong> below any chart.
        </>
      )}
    </Empty>
  );
  const noViews = (
    <Empty title="No saved views yet">
      {isWholeTenant.value && (
        <>
          Select <Icon name="bookmark" /> <strong>Save this view</strong> at the top of any page.
        </>
      )}
    </Empty>
  );
  const importButton = isWholeTenant.value && (
    <button class="button" onClick={() => setImporting(true)}>
      Import
    </button>
  );
  return (
    <Page title="Boards" actions={importButton} canSave={false}>
      <Result of={result}>
        {(items) => (
          <div class="stack">
            <Panel title="Boards">
              <Table name="Boards" columns={COLUMNS} rows={items.filter(isBoard)} empty={noBoards} />
            </Panel>
            <Panel title="Saved views">
              <Table
                name="Saved views"
                columns={COLUMNS}
                rows={items.filter((item) => !isBoard(item))}
                empty={noViews}
              />
            </Panel>
          </div>
        )}
      </Result>
      {isImporting && <ImportDialog onClose={() => setImporting(false)} />}
    </Page>
  );
}

function describe({ document }: Saved): string {
  if (document.kind === "board") return document.panels.map(({ title }) => title).join(", ") || "No panels";
  const { pathname, searchParams } = new URL(restoredLink(document.link, { tenant: "" }), location.href);
  const page = pathname.slice("/ui/".length) || "overview";
  return [page, ...searchParams.values()].join(" · ");
}
