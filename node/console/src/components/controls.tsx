// Buttons, form fields and tabs.
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { param, viewLink } from "../state/router";
import { Icon, type IconName } from "./Icon";

interface IconButtonProps {
  icon: IconName;
  label: string;
  /** Makes the button a toggle. */
  isPressed?: boolean;
  onClick(): void;
}

export function IconButton({ icon, label, isPressed, onClick }: IconButtonProps) {
  return (
    <button
      type="button"
      class="icon-button"
      aria-label={label}
      aria-pressed={isPressed}
      title={label}
      onClick={onClick}
    >
      <Icon name={icon} />
    </button>
  );
}

export function LinkButton({ icon, href, children }: { icon: IconName; href: string; children: ComponentChildren }) {
  return (
    <a class="button" href={href}>
      <Icon name={icon} />
      {children}
    </a>
  );
}

/** An active filter. `href` leads to its origin. */
export function Chip({ text, href, onRemove }: { text: string; href?: string; onRemove(): void }) {
  return (
    <span class="chip">
      <code class="truncate" title={text}>
        {href ? <a href={href}>{text}</a> : text}
      </code>
      <IconButton icon="close" label={`Remove ${text}`} onClick={onRemove} />
    </span>
  );
}

interface ToggleProps {
  isOn: boolean;
  onChange(isOn: boolean): void;
  children: ComponentChildren;
}

export function Toggle({ isOn, onChange, children }: ToggleProps) {
  return (
    <button type="button" class="button" aria-pressed={isOn} onClick={() => onChange(!isOn)}>
      {children}
    </button>
  );
}

export function CopyButton({ text, label, icon = "copy" }: { text: string; label: string; icon?: IconName }) {
  const [isCopied, setCopied] = useState(false);
  useEffect(() => {
    if (!isCopied) return;
    const timer = setTimeout(() => setCopied(false), 1500);
    return () => clearTimeout(timer);
  }, [isCopied]);

  async function copy() {
    try {
      await navigator.clipboard.writeText(text);
      setCopied(true);
    } catch {
      // The clipboard API needs HTTPS or loopback.
      prompt(label, text);
    }
  }
  return <IconButton icon={isCopied ? "check" : icon} label={isCopied ? "Copied" : label} onClick={copy} />;
}

export type Option = [value: string, label: string];

interface SelectProps {
  label: string;
  value: string;
  options: Option[];
  onChange(value: string): void;
}

/** A value that is not among the options, such as one from a link, becomes an option. */
export function Select({ label, value, options, onChange }: SelectProps) {
  const all: Option[] = options.some(([known]) => known === value) ? options : [...options, [value, value]];
  return (
    <label class="field">
      <span>{label}</span>
      <select value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {all.map(([option, text]) => (
          <option key={option} value={option}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

interface SearchBoxProps {
  label: string;
  value: string;
  onInput?(text: string): void;
  /** Runs on Enter, and when the box is emptied or left with a new text. */
  onSubmit?(text: string): void;
}

export function SearchBox({ label, value, onInput, onSubmit }: SearchBoxProps) {
  const [draft, setDraft] = useState(value);
  useLayoutEffect(() => setDraft(value), [value]);

  function edit(text: string) {
    setDraft(text);
    onInput?.(text);
    if (value && !text) onSubmit?.("");
  }
  return (
    <label class="field search">
      <Icon name="search" />
      <input
        type="search"
        data-search
        aria-label={label}
        placeholder={label}
        value={draft}
        onInput={(event) => edit(event.currentTarget.value)}
        onBlur={() => draft !== value && onSubmit?.(draft)}
        onKeyDown={(event) => event.key === "Enter" && onSubmit?.(event.currentTarget.value)}
      />
    </label>
  );
}

/** Returns the tab that the URL's parameter `name` selects, or else the first. */
export function currentTab<Key extends string>(tabs: Record<Key, unknown>, name = "tab"): Key {
  return (Object.hasOwn(tabs, param(name)) ? param(name) : Object.keys(tabs)[0]) as Key;
}

interface TabsProps {
  tabs: Record<string, string>;
  /** The URL parameter. */
  name?: string;
  label?: string;
  /** With `link`, for a page on which further parameters select the tab. */
  current?: string;
  link?(tab: string): string;
}

export function Tabs({ tabs, name = "tab", label = "Views", current = currentTab(tabs, name), link }: TabsProps) {
  return (
    <nav class="tabs" aria-label={label}>
      {Object.entries(tabs).map(([tab, text], index) => (
        <a key={tab} href={link?.(tab) ?? viewLink({ [name]: index > 0 ? tab : "" })} aria-current={tab === current}>
          {text}
        </a>
      ))}
    </nav>
  );
}
