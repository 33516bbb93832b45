// The buttons of a chart whose query is known.
import { dialog, type ChartSubject } from "../../state/dialog";
import { param } from "../../state/router";
import { IconButton } from "../controls";

const TITLE_LENGTH_MAX = 60;

export function ChartActions({ label, ...subject }: Omit<ChartSubject, "title"> & { label: string }) {
  // What the user typed distinguishes the charts of one page, which share their label.
  const typed = subject.source.query === param("q") ? param("q") : [label, param("text")].filter(Boolean).join(": ");
  const chart = { ...subject, title: typed.replace(/\s+/g, " ").slice(0, TITLE_LENGTH_MAX) };
  return (
    <div class="chart-actions">
      <IconButton icon="pin" label="Pin to board" onClick={() => (dialog.value = { kind: "pin", chart })} />
      <IconButton icon="bell" label="Create alert" onClick={() => (dialog.value = { kind: "alert", chart })} />
    </div>
  );
}
