// Dialogs that change something on the server.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { isDenial } from "../api/http";
import { offerSignIn } from "../state/credentials";
import type { Option } from "./controls";
import { Dialog } from "./layout";
import { Notice } from "./states";

/** Tracks a write. `run` ignores calls while one is in progress. */
export function useWrite() {
  const [state, setState] = useState<{ isBusy?: boolean; error?: Error }>({});
  async function run(action: () => Promise<unknown>) {
    if (state.isBusy) return;
    setState({ isBusy: true });
    try {
      await action();
      setState({});
    } catch (error) {
      setState({ error: error as Error });
    }
  }
  return { ...state, run };
}

export function WriteFailure({ error }: { error?: Error }) {
  if (!error) return null;
  return (
    <Notice tone="bad">
      {isDenial(error) ? (
        <>
          <p>
            This change needs the <code>edit</code> scope. Ask an administrator for a token with{" "}
            <code>--scope edit</code>, or for the role <code>oteld:edit</code>.
          </p>
          <p class="muted">{error.message}</p>
          <button type="button" class="button" onClick={offerSignIn}>
            Use other credentials
          </button>
        </>
      ) : (
        error.message
      )}
    </Notice>
  );
}

interface FormDialogProps {
  title: string;
  /** The label of the button that submits. */
  action: string;
  /** Returns a confirmation that replaces the form, or nothing to close the dialog. */
  onSubmit(): Promise<ComponentChildren | void>;
  onClose(): void;
  isWide?: boolean;
  children: ComponentChildren;
}

export function FormDialog({ title, action, onSubmit, onClose, isWide, children }: FormDialogProps) {
  const { isBusy, error, run } = useWrite();
  const [confirmation, setConfirmation] = useState<ComponentChildren>();

  function submit(event: Event) {
    event.preventDefault();
    void run(async () => {
      const outcome = await onSubmit();
      if (outcome) setConfirmation(outcome);
      else onClose();
    });
  }
  return (
    <Dialog title={title} onClose={onClose}>
      {confirmation ? (
        <div class="form dialog-form">
          <Notice tone="good">{confirmation}</Notice>
          <button class="button" ref={focus} onClick={onClose}>
            Done
          </button>
        </div>
      ) : (
        <form class="form dialog-form" data-wide={isWide} onSubmit={submit}>
          {children}
          <WriteFailure error={error} />
          <button class="button primary" aria-disabled={isBusy}>
            {action}
          </button>
        </form>
      )}
    </Dialog>
  );
}

function focus(element: HTMLElement | null) {
  element?.focus();
}

interface FieldProps {
  label: string;
  value: string;
  onChange(value: string): void;
}

interface TextFieldProps extends FieldProps {
  type?: "text" | "url" | "password" | "number";
  placeholder?: string;
  isOptional?: boolean;
  autofocus?: boolean;
}

export function TextField({ label, onChange, isOptional, type = "text", ...attributes }: TextFieldProps) {
  return (
    <label>
      {label}
      <input
        {...attributes}
        type={type as "text"}
        required={!isOptional}
        step={type === "number" ? "any" : undefined}
        // The browser must not fill in the console's own token.
        autocomplete={type === "password" ? "new-password" : undefined}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </label>
  );
}

interface CheckboxFieldProps {
  label: string;
  isChecked: boolean;
  onChange(isChecked: boolean): void;
}

export function CheckboxField({ label, isChecked, onChange }: CheckboxFieldProps) {
  return (
    <label class="checkbox">
      <input type="checkbox" checked={isChecked} onChange={(event) => onChange(event.currentTarget.checked)} />
      {label}
    </label>
  );
}

export function SelectField({ label, value, options, onChange }: FieldProps & { options: Option[] }) {
  return (
    <label>
      {label}
      <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {options.map(([option, text]) => (
          <option key={option} value={option}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

interface RenameProps {
  title: string;
  name: string;
  onRename(name: string): Promise<void>;
  onClose(): void;
}

export function RenameDialog({ title, name, onRename, onClose }: RenameProps) {
  const [draft, setDraft] = useState(name);
  return (
    <FormDialog title={title} action="Rename" onSubmit={() => onRename(draft)} onClose={onClose}>
      <TextField label="Name" value={draft} onChange={setDraft} autofocus />
    </FormDialog>
  );
}
