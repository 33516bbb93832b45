// The frames of pages, panels and dialogs.
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import { isWholeTenant } from "../state/access";
import { dialog as shellDialog } from "../state/dialog";
import { IconButton } from "./controls";

interface FrameProps {
  title: string;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

interface PageProps extends FrameProps {
  parent?: { title: string; href: string };
  canSave?: boolean;
}

export function Page({ title, parent, actions, canSave = true, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · oteld`;
  }, [title]);
  return (
    <>
      <header class="page-header">
        {parent && (
          <a class="breadcrumb" href={parent.href}>
            {parent.title}
          </a>
        )}
        <h1 class="truncate">{title}</h1>
        <div class="actions">
          {actions}
          {canSave && isWholeTenant.value && (
            <IconButton icon="bookmark" label="Save this view" onClick={() => (shellDialog.value = { kind: "save" })} />
          )}
        </div>
      </header>
      <div class="page-body">{children}</div>
    </>
  );
}

interface PanelProps extends FrameProps {
  note?: ComponentChildren;
  /** Makes the title a link. */
  href?: string;
}

export function Panel({ title, href, note, actions, children }: PanelProps) {
  return (
    <section class="panel" aria-label={title}>
      <header>
        <h2 class="truncate" title={title}>
          {href ? <a href={href}>{title}</a> : title}
        </h2>
        {note && <span class="muted">{note}</span>}
        <div class="actions">{actions}</div>
      </header>
      {children}
    </section>
  );
}

/** A modal dialog. The browser traps the focus, handles Escape and restores the focus. */
export function Dialog({ title, actions, onClose, children }: FrameProps & { onClose(): void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const close = () => dialog.current?.close();
  useLayoutEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} class="panel" aria-label={title} closedby="any" onClose={onClose}>
      <header>
        <h2>{title}</h2>
        <div class="actions">
          {actions}
          <IconButton icon="close" label="Close" onClick={close} />
        </div>
      </header>
      {children}
    </dialog>
  );
}
