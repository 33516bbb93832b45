// The buttons of a chart whose query is known.
import { dialog, type ChartSubject } from "../../state/dialog";
import { paramList } from "../../state/router";
import { withSearchDescription } from "../../state/search";
import { IconButton } from "../controls";

export function ChartActions({ label, ...subject }: Omit<ChartSubject, "title"> & { label: string }) {
  // What the user typed distinguishes the charts of one page, which share their label.
  const { query } = subject.source;
  const chart = { ...subject, title: paramList("q").includes(query) ? query : withSearchDescription(label) };
  return (
    <div class="chart-actions">
      <IconButton icon="pin" label="Pin to board" onClick={() => (dialog.value = { kind: "pin", chart })} />
      <IconButton icon="bell" label="Create alert" onClick={() => (dialog.value = { kind: "alert", chart })} />
    </div>
  );
}
