// Adds a destination, or edits one.
import { useState } from "preact/hooks";
import { putDestination, type Channel, type DeliveryOptions, type Destination } from "../../api/notifications";
import type { Option } from "../../components/controls";
import { CheckboxField, FormDialog, SelectField, TextField } from "../../components/forms";
import { checkName } from "../../model/board";
import { EMPTY_FIELDS, toChannel, type ChannelFields } from "./channel";

type ChannelType = Channel["type"];

export const CHANNEL_NAMES: Record<ChannelType, string> = {
  slack: "Slack",
  teams: "Teams",
  pagerduty: "PagerDuty",
  email: "Email",
  webhook: "Webhook",
};

const OPTIONS_DEFAULT: DeliveryOptions = {
  selector: "",
  send_resolved: true,
  group_interval: "1m",
  repeat_interval: "4h",
};

const SECURITIES: Option[] = [
  ["starttls", "STARTTLS"],
  ["tls", "TLS"],
  ["none", "None"],
];

interface DestinationDialogProps {
  existing?: Destination;
  /** The initial type of a new destination, from the URL. */
  type?: string;
  onClose(): void;
}

export function DestinationDialog({ existing, type: requested = "", onClose }: DestinationDialogProps) {
  const initialType = existing?.type ?? (Object.hasOwn(CHANNEL_NAMES, requested) ? requested : "slack");
  const [type, setType] = useState(initialType as ChannelType);
  const [typedName, setTypedName] = useState(existing?.name);
  const [hasChannel, setHasChannel] = useState(!existing);
  const [fields, setFields] = useState(EMPTY_FIELDS);
  const [options, setOptions] = useState(existing?.options ?? OPTIONS_DEFAULT);
  const name = typedName ?? type;

  function submit() {
    const channel = hasChannel ? toChannel(type, fields) : undefined;
    return putDestination(checkName(name), { channel, options, replace: Boolean(existing) });
  }
  return (
    <FormDialog
      title={existing ? `Edit ${name}` : "Add destination"}
      action={existing ? "Save" : "Add"}
      onSubmit={submit}
      onClose={onClose}
    >
      {existing && (
        <>
          <p>
            It sends to <code>{existing.target}</code>. The server does not reveal the other details.
          </p>
          <CheckboxField label="Replace the address and the secrets" isChecked={hasChannel} onChange={setHasChannel} />
        </>
      )}
      {hasChannel && (
        <>
          <div class="fields">
            <SelectField
              label="Type"
              value={type}
              options={Object.entries(CHANNEL_NAMES)}
              onChange={(chosen) => setType(chosen as ChannelType)}
            />
            {!existing && <TextField label="Name" value={name} onChange={setTypedName} />}
          </div>
          <ChannelForm type={type} fields={fields} onChange={setFields} />
        </>
      )}
      <OptionsForm options={options} onChange={setOptions} />
    </FormDialog>
  );
}

interface ChannelFormProps {
  type: ChannelType;
  fields: ChannelFields;
  onChange(fields: ChannelFields): void;
}

function ChannelForm({ type, fields, onChange }: ChannelFormProps) {
  const bind = (key: keyof ChannelFields) => ({
    value: fields[key],
    onChange: (value: string) => onChange({ ...fields, [key]: value }),
  });
  if (type === "slack") {
    return (
      <>
        <TextField label="URL" type="url" placeholder="https://hooks.slack.com/services/…" {...bind("url")} autofocus />
        <small>An incoming webhook of Slack, or of a compatible server such as Mattermost.</small>
      </>
    );
  }
  if (type === "teams") {
    return (
      <>
        <TextField label="URL" type="url" {...bind("url")} autofocus />
        <small>The webhook of a workflow in Microsoft Teams that posts the cards it receives.</small>
      </>
    );
  }
  if (type === "pagerduty") {
    return (
      <>
        <TextField label="Integration key" type="password" {...bind("routingKey")} autofocus />
        <TextField
          label="Events URL"
          type="url"
          placeholder="https://events.pagerduty.com/v2/enqueue"
          {...bind("eventsUrl")}
          isOptional
        />
        <small>The key of a service’s Events API v2 integration. A test opens an incident.</small>
      </>
    );
  }
  if (type === "webhook") {
    return (
      <>
        <TextField label="URL" type="url" placeholder="https://example.org/alerts" {...bind("url")} autofocus />
        <TextField label="Bearer token" type="password" placeholder="Optional" {...bind("token")} isOptional />
        <TextField
          label="Body template"
          placeholder='Optional: {"text": "{{ .title }}"}'
          {...bind("template")}
          isOptional
        />
        <small>Without a template, it receives the JSON of Alertmanager’s webhooks.</small>
      </>
    );
  }
  return (
    <>
      <TextField label="To" placeholder="team@example.org, oncall@example.org" {...bind("to")} autofocus />
      <TextField label="From" placeholder="oteld@example.org" {...bind("from")} />
      <TextField label="SMTP server" placeholder="smtp.example.org" {...bind("host")} />
      <div class="fields">
        <SelectField label="Encryption" options={SECURITIES} {...bind("security")} />
        <TextField label="Port" type="number" placeholder="Default" {...bind("port")} isOptional />
      </div>
      <div class="fields">
        <TextField label="User" placeholder="Optional" {...bind("username")} isOptional />
        <TextField label="Password" type="password" placeholder="Optional" {...bind("password")} isOptional />
      </div>
    </>
  );
}

function OptionsForm({ options, onChange }: { options: DeliveryOptions; onChange(options: DeliveryOptions): void }) {
  const bind = (key: "selector" | "group_interval" | "repeat_interval") => ({
    value: options[key],
    onChange: (value: string) => onChange({ ...options, [key]: value }),
  });
  return (
    <>
      <TextField
        label="Only these alerts"
        placeholder='All, or a selector: {severity="critical"}'
        {...bind("selector")}
        isOptional
      />
      <div class="fields">
        <TextField label="Send at most every" {...bind("group_interval")} />
        <TextField label="Repeat every" {...bind("repeat_interval")} />
      </div>
      <CheckboxField
        label="Also notify when an alert resolves"
        isChecked={options.send_resolved}
        onChange={(send_resolved) => onChange({ ...options, send_resolved })}
      />
    </>
  );
}
