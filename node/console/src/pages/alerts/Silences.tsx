// Lists, creates and ends silences.
import { useState } from "preact/hooks";
import { afterWrites } from "../../api/http";
import { createSilence, endSilence, silences, type Silence } from "../../api/notifications";
import { Badge } from "../../components/display";
import { FormDialog, TextField, useWrite, WriteFailure } from "../../components/forms";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { formatTime } from "../../model/format";
import { durationLiteral } from "../../model/source";
import { HOUR } from "../../model/time";
import { replaceParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { POLL_INTERVAL } from "./cells";
import { DurationField } from "./DurationField";

const DURATION_DEFAULT = 2 * HOUR;
const DURATION_HOURS = [0.5, 2, 8, 24, 3 * 24, 7 * 24];
const TONES = { active: "info", pending: "warning", expired: "neutral" } as const;

const COLUMNS: Column<Silence>[] = [
  { title: "State", cell: ({ state }) => <Badge tone={TONES[state]}>{state}</Badge>, order: ({ state }) => state },
  { title: "Silence", kind: "wide", cell: (silence) => <Description {...silence} /> },
  secondary(numberColumn("Matching alerts", ({ matching_alerts }) => matching_alerts)),
];

export function SilenceList() {
  const result = useQuery(afterWrites(silences), POLL_INTERVAL);
  const { error, run } = useWrite();
  const endColumn: Column<Silence> = {
    title: "Action",
    cell: ({ id, state }) =>
      state !== "expired" && (
        <button class="button" onClick={() => run(() => endSilence(id))}>
          End
        </button>
      ),
  };
  const add = (
    <button class="button" onClick={() => replaceParams({ silence: '{alertname=""}' })}>
      Add silence
    </button>
  );
  const empty = <Empty title="No silences">A silence keeps the alerts that it selects from all destinations.</Empty>;
  return (
    <Panel title="Silences" actions={add}>
      <WriteFailure error={error} />
      <Result of={result}>
        {(rows) => <Table name="Silences" columns={[...COLUMNS, endColumn]} rows={rows} empty={empty} />}
      </Result>
    </Panel>
  );
}

function Description({ selector, comment, starts_at, ends_at }: Silence) {
  return (
    <>
      <code>{selector}</code>
      {comment && <p>{comment}</p>}
      <p class="muted">
        From {formatTime(starts_at)} until {formatTime(ends_at)}
      </p>
    </>
  );
}

/** The parameter `silence` opens it with a selector, so that a notification can link to it. */
export function SilenceDialog({ initial }: { initial: string }) {
  const [selector, setSelector] = useState(initial);
  const [duration, setDuration] = useState(DURATION_DEFAULT);
  const [comment, setComment] = useState("");

  async function submit() {
    const created = await createSilence({ selector, duration: durationLiteral(duration), comment });
    if (created.matching_alerts > 0) return;
    return <p>The silence lasts until {formatTime(created.ends_at)}. It matches no pending or firing alert now.</p>;
  }
  return (
    <FormDialog
      title="Silence alerts"
      action="Silence"
      onSubmit={submit}
      onClose={() => replaceParams({ silence: "" })}
      isWide
    >
      <TextField label="Selector" value={selector} onChange={setSelector} />
      <DurationField
        label="For"
        minutes={DURATION_HOURS.map((hours) => hours * 60)}
        value={duration}
        onChange={setDuration}
      />
      <TextField label="Comment" value={comment} onChange={setComment} isOptional autofocus />
      <small>
        The alerts keep firing, but no destination receives them. An Alertmanager keeps those that it already has.
      </small>
    </FormDialog>
  );
}
