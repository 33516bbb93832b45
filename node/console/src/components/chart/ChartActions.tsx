// The buttons of a chart whose query is known.
import { dialog, type ChartSubject } from "../../state/dialog";
import { IconButton } from "../controls";

export function ChartActions({ chart }: { chart: ChartSubject }) {
  return (
    <div class="chart-actions">
      <IconButton icon="pin" label="Pin to board" onClick={() => (dialog.value = { kind: "pin", chart })} />
      <IconButton icon="bell" label="Create alert" onClick={() => (dialog.value = { kind: "alert", chart })} />
    </div>
  );
}
