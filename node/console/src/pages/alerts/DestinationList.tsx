// The destinations of notifications. Administrators can test and change them.
import { useMemo, useState } from "preact/hooks";
import { afterWrites } from "../../api/http";
import {
  deleteDestination,
  listDestinations,
  testDestination,
  type Destination,
  type Destinations,
} from "../../api/notifications";
import { hasAlertmanager } from "../../api/rules";
import { IconButton } from "../../components/controls";
import { Badge } from "../../components/display";
import { FormDialog, useWrite } from "../../components/forms";
import { Panel } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { plural } from "../../model/format";
import { param, replaceParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { age, POLL_INTERVAL } from "./cells";
import { CHANNEL_NAMES, DestinationDialog } from "./DestinationDialog";

interface Task {
  kind: "edit" | "delete";
  destination: Destination;
}

export function DestinationList() {
  const result = useQuery(afterWrites(useMemo(listDestinations, [])), POLL_INTERVAL);
  const [task, setTask] = useState<Task>();
  const close = () => setTask(undefined);
  const isAdmin = result.data?.isAdmin;
  const add = isAdmin && (
    <button class="button" onClick={() => replaceParams({ add: "slack" })}>
      Add destination
    </button>
  );
  // A failed poll must not discard the form.
  const [wasAdmin, setWasAdmin] = useState(false);
  if (isAdmin && !wasAdmin) setWasAdmin(true);
  return (
    <>
      <Panel title="Destinations" note={isAdmin === false && "Only administrators can change them"} actions={add}>
        <Result of={result}>{(list) => <DestinationTable {...list} onTask={setTask} />}</Result>
      </Panel>
      {wasAdmin && param("add") && <DestinationDialog type={param("add")} onClose={() => replaceParams({ add: "" })} />}
      {task?.kind === "edit" && <DestinationDialog existing={task.destination} onClose={close} />}
      {task?.kind === "delete" && <DeleteDialog name={task.destination.name} onClose={close} />}
    </>
  );
}

function DestinationTable({ destinations, warnings, isAdmin, onTask }: Destinations & { onTask(task: Task): void }) {
  const columns: Column<Destination>[] = [
    {
      title: "Destination",
      kind: "wide",
      cell: (destination) => (
        <>
          <Description {...destination} />
          {isAdmin && <Actions key={destination.name} destination={destination} onTask={onTask} />}
        </>
      ),
    },
    secondary({
      title: "Last notification",
      kind: "number",
      cell: ({ last_delivery_at: time }) => (time ? <>{age(time)} ago</> : "none yet"),
    }),
  ];
  return (
    <>
      {warnings.map((warning) => (
        <Notice tone="warning">{warning}</Notice>
      ))}
      <Table name="Destinations" columns={columns} rows={destinations} empty={<NoDestinations />} />
    </>
  );
}

function NoDestinations() {
  const reachesAlertmanager = useQuery(hasAlertmanager).data;
  return (
    <Empty title="No destinations">
      {reachesAlertmanager ? "Alerts go only to Alertmanager." : "Alerts reach nobody."} A destination sends them to
      Slack, Teams, PagerDuty, an email address or a webhook.
    </Empty>
  );
}

function Description({ name, type, target, options, error, undelivered }: Destination) {
  const notes = [
    options.selector || "All alerts",
    `repeated every ${options.repeat_interval}`,
    !options.send_resolved && "without resolved messages",
  ];
  return (
    <>
      <div class="rule-title">
        <strong>{name}</strong>
        <Badge>{CHANNEL_NAMES[type]}</Badge>
        {target && <code>{target}</code>}
      </div>
      <p class="muted">{notes.filter(Boolean).join(" · ")}</p>
      {error && <p class="bad">The latest delivery failed: {error}</p>}
      {undelivered > 0 && <p>Not yet delivered: {plural(undelivered, "alert")}</p>}
    </>
  );
}

function Actions({ destination, onTask }: { destination: Destination; onTask(task: Task): void }) {
  const { name } = destination;
  const { isBusy, error, run } = useWrite();
  const [message, setMessage] = useState("");
  return (
    <div class="destination-actions">
      <div class="row">
        <button
          class="button"
          aria-label={`Test ${name}`}
          aria-disabled={isBusy}
          onClick={() => run(() => testDestination(name).then(setMessage))}
        >
          {isBusy ? "Testing…" : "Test"}
        </button>
        <IconButton icon="edit" label={`Edit ${name}`} onClick={() => onTask({ kind: "edit", destination })} />
        <IconButton icon="trash" label={`Delete ${name}`} onClick={() => onTask({ kind: "delete", destination })} />
      </div>
      {!isBusy && (error || message) && <Notice tone={error ? "bad" : "good"}>{error?.message ?? message}</Notice>}
    </div>
  );
}

function DeleteDialog({ name, onClose }: { name: string; onClose(): void }) {
  return (
    <FormDialog
      title="Delete the destination"
      action="Delete"
      onSubmit={() => deleteDestination(name)}
      onClose={onClose}
    >
      <p>
        Delete <strong>{name}</strong> with its secrets? It will no longer receive alerts.
      </p>
    </FormDialog>
  );
}
