// Starts an alert from a query that the user types.
import { useState } from "preact/hooks";
import { statusOf } from "../../api/http";
import { evaluate } from "../../api/sources";
import { FormDialog, SelectField, TextField } from "../../components/forms";
import { Icon } from "../../components/Icon";
import { countingSource } from "../../model/alert";
import { rateGrid } from "../../model/series";
import { LANGUAGES, type Language } from "../../model/source";
import { endingAt, MINUTE } from "../../model/time";
import { openAlertDialog } from "../../state/dialog";

const EXAMPLES: Record<Language, string> = {
  logql: '{service_name="payment"} |= "out of memory"',
  traceql: '{ resource.service.name = "payment" && status = error }',
  promql: "rate(jobs_failed_total[5m])",
};

export function AddAlertButton() {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button class="button" onClick={() => setOpen(true)}>
        <Icon name="plus" />
        Add alert
      </button>
      {isOpen && <QueryDialog onClose={() => setOpen(false)} />}
    </>
  );
}

function QueryDialog({ onClose }: { onClose(): void }) {
  const [language, setLanguage] = useState<Language>("logql");
  const [query, setQuery] = useState("");

  async function submit() {
    const source = countingSource({ language, query: query.trim() });
    // An alert can still be created while its data is unavailable.
    await evaluate(source, rateGrid(endingAt(Date.now(), MINUTE), 1))
      .run(new AbortController().signal)
      .catch((error: Error) => {
        if (statusOf(error) === 400) throw new Error(`The query was rejected: ${error.message}`);
      });
    openAlertDialog(query.trim(), source);
  }
  return (
    <FormDialog title="Add alert" action="Continue" onSubmit={submit} onClose={onClose} isWide>
      <SelectField
        label="Language"
        value={language}
        options={Object.entries(LANGUAGES)}
        onChange={(chosen) => setLanguage(chosen as Language)}
      />
      <TextField label="Query" placeholder={EXAMPLES[language]} value={query} onChange={setQuery} autofocus />
      <small>The matches of a search are counted. The query does not need to match anything yet.</small>
    </FormDialog>
  );
}
