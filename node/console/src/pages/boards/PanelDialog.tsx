// Creates or changes a panel of a board.
import { useState } from "preact/hooks";
import { statusOf } from "../../api/http";
import type { Option } from "../../components/controls";
import { FormDialog, SelectField, TextField } from "../../components/forms";
import { displaysOf, type BoardPanel } from "../../model/board";
import { isMetricQuery } from "../../model/logql";
import { LANGUAGES, type Language } from "../../model/source";
import { UNIT_CHOICES } from "../../model/units";
import { trialQuery } from "./PanelView";

const NEW_PANEL: BoardPanel = { title: "", language: "promql", query: "", display: "lines" };

const DISPLAYS: Record<BoardPanel["display"], string> = {
  lines: "Lines",
  bars: "Stacked bars",
  number: "A number",
  list: "A list of matches",
};

const WIDTHS: Option[] = [
  ["narrow", "Narrow"],
  ["", "Medium"],
  ["full", "Full"],
];

interface PanelDialogProps {
  /** Absent for a new panel. */
  panel?: BoardPanel;
  onSave(panel: BoardPanel): Promise<void>;
  onClose(): void;
}

export function PanelDialog({ panel, onSave, onClose }: PanelDialogProps) {
  const [draft, setDraft] = useState(panel ?? NEW_PANEL);
  const change = (fields: Partial<BoardPanel>) => setDraft({ ...draft, ...fields });
  const displays = displaysOf(draft.language);
  const display = displays.includes(draft.display) ? draft.display : "lines";
  const units: Option[] = [["", "None"], ...UNIT_CHOICES];
  if (panel?.unit && !units.some(([unit]) => unit === panel.unit)) units.push([panel.unit, panel.unit]);

  async function submit() {
    const edited = { ...draft, display };
    await check(edited);
    // These describe the chart from which the panel was pinned.
    const isSameQuery = edited.query === panel?.query && edited.language === panel.language;
    await onSave(isSameQuery ? edited : { ...edited, link: undefined, legend: undefined, color: undefined });
  }
  return (
    <FormDialog
      title={panel ? "Edit the panel" : "Add a panel"}
      action="Save"
      onSubmit={submit}
      onClose={onClose}
      isWide
    >
      <TextField label="Title" value={draft.title} onChange={(title) => change({ title })} autofocus />
      <label>
        Query
        <textarea
          required
          rows={4}
          spellcheck={false}
          value={draft.query}
          onInput={(event) => change({ query: event.currentTarget.value })}
        />
      </label>
      <small>
        <code>$__interval</code> is the step of a chart, or the time range of a number. <code>="$service"</code> matches
        the board’s service.
      </small>
      <div class="panel-options">
        <SelectField
          label="Language"
          value={draft.language}
          options={Object.entries(LANGUAGES)}
          onChange={(language) => change({ language: language as Language })}
        />
        <SelectField
          label="Show"
          value={display}
          options={displays.map((choice) => [choice, DISPLAYS[choice]])}
          onChange={(choice) => change({ display: choice as BoardPanel["display"] })}
        />
        <SelectField
          label="Unit"
          value={draft.unit ?? ""}
          options={units}
          onChange={(unit) => change({ unit: unit || undefined })}
        />
        <SelectField
          label="Width"
          value={draft.width ?? ""}
          options={WIDTHS}
          onChange={(width) => change({ width: (width || undefined) as BoardPanel["width"] })}
        />
      </div>
    </FormDialog>
  );
}

/** Fails if the query is invalid. A panel can still be changed while its data is unavailable. */
async function check(panel: BoardPanel) {
  // Loki's API answers both kinds of query at one path.
  if (panel.language === "logql" && isMetricQuery(panel.query) === (panel.display === "list"))
    throw new Error("A list needs a log query, and a chart or number needs a metric query, such as count_over_time().");
  await trialQuery(panel)
    .run(new AbortController().signal)
    .catch((error: Error) => {
      if (statusOf(error) === 400) throw new Error(`The query was rejected: ${error.message}`);
    });
}
