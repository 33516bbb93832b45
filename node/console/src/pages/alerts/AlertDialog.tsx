// Creates an alert from a chart, or edits one.
import { useState } from "preact/hooks";
import { statusOf, withoutPreview } from "../../api/http";
import { putRule } from "../../api/rules";
import { evaluate } from "../../api/sources";
import type { Option } from "../../components/controls";
import { CheckboxField, FormDialog, SelectField, TextField } from "../../components/forms";
import { Result } from "../../components/states";
import { commonRange, previewGrid, selectSeries, suggestThreshold, totalOrZero, withRange } from "../../model/alert";
import { checkName } from "../../model/board";
import { plotsByLabels } from "../../model/plots";
import { varyingLabels, type Series } from "../../model/series";
import { LANGUAGES, usesInterval, type Source } from "../../model/source";
import { extensible } from "../../model/spansets";
import { closeDialog, type ChartSubject } from "../../state/dialog";
import { range } from "../../state/range";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { AlertPreview } from "./AlertPreview";
import { countsGapAsZero, draftFromChart, fixedGapIsZero, scalesOf, toRule, type Draft, type Scale } from "./draft";
import { DurationField } from "./DurationField";
import { NoDestination } from "./NoDestination";
import { SeverityField } from "./SeverityField";

const SERIES_CHOICES_MAX = 100;
const OPERATORS: Option[] = [
  [">", "above"],
  ["<", "below"],
];

export function NewAlertDialog({ chart }: { chart: ChartSubject }) {
  return <AlertDialog initial={draftFromChart(chart)} isNew onClose={closeDialog} />;
}

interface AlertDialogProps {
  initial: Draft;
  isNew: boolean;
  /** The version of the rule that `initial` stems from. */
  version?: string;
  onClose(): void;
}

export function AlertDialog({ initial, isNew, version, onClose }: AlertDialogProps) {
  const [draft, setDraft] = useState(initial);
  const [typed, setTyped] = useState<{ text: string; scale: Scale }>();
  const update = (change: Partial<Draft>) => setDraft({ ...draft, ...change });

  // The preview loads all series, so that the choice of one needs no request.
  const { seriesQuery, source } = draft;
  const { language } = source;
  const windowed = (query: string) => (language === "traceql" ? query : withRange(query, draft.window));
  const grid = previewGrid(language, range.value, draft.window);
  // A rule has no hints and is exact, so an estimate must not determine the preview or the suggested threshold.
  const previewOf = (query: string) =>
    withoutPreview(evaluate({ language, query: language === "traceql" ? extensible(query) : windowed(query) }, grid));
  const all = useQuery(previewOf(source.query));
  const choices = seriesChoices(source, all.data?.series ?? []);
  const chosen = choices.find(({ query }) => query === seriesQuery);
  // The saved series may have no recent data, or no longer differ from the others by the same labels.
  const isUnlisted = seriesQuery !== "" && !all.isLoading && !chosen;
  const unlisted = useQuery(isUnlisted ? previewOf(seriesQuery) : undefined);
  const result = isUnlisted ? unlisted : all;
  const selected = result.data && chosen ? { ...result.data, series: [chosen.series] } : result.data;
  const names = new Map(choices.map(({ query, name }) => [query, name]));
  for (const query of [initial.seriesQuery, seriesQuery]) if (query && !names.has(query)) names.set(query, "as before");
  const isGapZero = countsGapAsZero(draft);
  const matrix = selected && isGapZero ? totalOrZero(selected) : selected;

  const entry = typed ?? initialEntry(draft, matrix && suggestThreshold(matrix, draft.operator));
  const threshold = entry.text === "" ? NaN : Number(entry.text) * entry.scale[1];
  const rule = toRule(draft, windowed(seriesQuery || source.query), threshold);

  async function submit() {
    const name = checkName(draft.name);
    await putRule(name, rule, !isNew, version).catch((error: Error) => {
      throw statusOf(error) === 409 && isNew ? new Error(`The alert “${name}” exists. Choose another name.`) : error;
    });
    if (!isNew) return;
    return (
      <p>
        Created{" "}
        <a href={pageLink("alerts", { tab: "rules", find: name })} onClick={onClose}>
          {name}
        </a>
        . It is evaluated every minute.
      </p>
    );
  }
  const hasWindow = language === "traceql" || commonRange(draft.source.query) || usesInterval(draft.source.query);
  return (
    <FormDialog
      title={isNew ? "Create alert" : `Edit ${draft.name}`}
      action={isNew ? "Create" : "Save"}
      onSubmit={submit}
      onClose={onClose}
      isWide
    >
      {isNew && <TextField label="Name" value={draft.name} onChange={(name) => update({ name })} autofocus />}
      <div class="fields">
        {names.size > 0 && (
          <SelectField
            label="Series"
            value={seriesQuery}
            options={[["", isGapZero ? "total" : "each"], ...names]}
            onChange={(seriesQuery) => update({ seriesQuery })}
          />
        )}
        {hasWindow && (
          <DurationField
            label="Over the last"
            // Metrics usually have a sample per minute, and a rate needs two.
            minutes={language === "promql" ? [5, 15, 60] : [1, 5, 15, 60]}
            value={draft.window}
            onChange={(window) => update({ window })}
          />
        )}
        <SelectField
          label="Fires when"
          value={draft.operator}
          options={OPERATORS}
          onChange={(operator) => update({ operator: operator as Draft["operator"] })}
        />
        <ThresholdField {...entry} scales={scalesOf(draft.unit)} onChange={setTyped} />
        <DurationField
          label="For"
          minutes={[0, 1, 5, 15, 60]}
          value={draft.hold}
          onChange={(hold) => update({ hold })}
        />
        <SeverityField saved={initial.labels} labels={draft.labels} onChange={(labels) => update({ labels })} />
      </div>
      {fixedGapIsZero(draft) === undefined && (
        <CheckboxField
          label="No data counts as 0, so that the alert keeps firing in an outage"
          isChecked={isGapZero}
          onChange={(isGapZero) => update({ isGapZero })}
        />
      )}
      <Result of={result}>
        {() => matrix && <AlertPreview matrix={matrix} draft={draft} threshold={threshold} />}
      </Result>
      <details>
        <summary>The rule in {LANGUAGES[language]}</summary>
        <pre>{rule.expr}</pre>
      </details>
      <NoDestination isInForm />
    </FormDialog>
  );
}

/** Lists the series to which the rule can be restricted, each with the query for it. */
function seriesChoices(source: Source, all: Series[]) {
  if (all.length < 2 || all.length > SERIES_CHOICES_MAX) return [];
  const varying = varyingLabels(all.map(({ labels }) => labels));
  const plots = plotsByLabels(all);
  return all.flatMap((series, index) => {
    const query = selectSeries(source, Object.fromEntries(varying.map((name) => [name, series.labels[name] ?? ""])));
    return query ? [{ series, query, name: plots[index]?.name ?? "" }] : [];
  });
}

interface Entry {
  text: string;
  scale: Scale;
}

/** Shows the rule's threshold exactly, or else the suggestion with two digits. */
function initialEntry({ unit, threshold }: Draft, suggestion?: number): Entry {
  const value = threshold ?? suggestion;
  const scales = scalesOf(unit);
  const scale = scales.findLast(([, factor]) => factor <= Math.abs(value ?? 0)) ?? scales[0] ?? ["", 1];
  const digits = threshold === undefined ? 2 : 15;
  return { text: value === undefined ? "" : `${Number((value / scale[1]).toPrecision(digits))}`, scale };
}

function ThresholdField({ text, scale, scales, onChange }: Entry & { scales: Scale[]; onChange(entry: Entry): void }) {
  const [symbol] = scale;
  return (
    <>
      <label>
        {scales.length === 1 && symbol ? `Threshold (${symbol})` : "Threshold"}
        <input
          type="number"
          step="any"
          required
          value={text}
          onInput={(event) => onChange({ text: event.currentTarget.value, scale })}
        />
      </label>
      {scales.length > 1 && (
        <SelectField
          label="Unit"
          value={symbol}
          options={scales.map(([symbol]) => [symbol, symbol])}
          onChange={(chosen) => onChange({ text, scale: scales.find(([symbol]) => symbol === chosen) ?? scale })}
        />
      )}
    </>
  );
}
