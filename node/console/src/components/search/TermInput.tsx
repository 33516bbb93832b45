// The text field of the search box: a combobox that completes keys and values.
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { applySuggestion, slotAt, type Suggestion } from "../../model/completion";
import { SIGNALS, type Signal } from "../../model/search";
import { IconButton } from "../controls";
import { Icon } from "../Icon";
import { Highlight } from "../text";
import { useSuggestions } from "./useSuggestions";

const HINTS: Record<Signal, string> = {
  logs: "Words, an id, or level:error service:checkout",
  spans: "Words, an id, or status:error duration>1s",
};

interface TermInputProps {
  signal: Signal;
  text: string;
  onInput(text: string): void;
  onSubmit(text: string): void;
}

export function TermInput({ signal, text, onInput, onSubmit }: TermInputProps) {
  const id = useId();
  const input = useRef<HTMLInputElement>(null);
  /** The position that is being completed. Without one, the list is closed. */
  const [caret, setCaret] = useState<number>();
  /** A text instead of an index, so that the choice survives when more suggestions arrive. */
  const [activeText, setActiveText] = useState<string>();
  const slot = caret === undefined ? undefined : slotAt(text, caret);
  const { items, note } = useSuggestions(signal, text, slot);
  const active = items.findIndex((item) => item.text === activeText);

  useLayoutEffect(() => {
    document.getElementById(`${id}-${active}`)?.scrollIntoView({ block: "nearest" });
  }, [active]);

  function completeAt(position: number | undefined) {
    setCaret(position);
    setActiveText(undefined);
  }
  const open = () => completeAt(input.current?.selectionEnd ?? undefined);
  const close = () => completeAt(undefined);

  /** A key leads to its values, and a value runs the search. */
  function accept(suggestion: Suggestion) {
    if (!slot || !input.current) return;
    const edit = applySuggestion(text, slot, suggestion);
    input.current.value = edit.text;
    input.current.setSelectionRange(edit.caret, edit.caret);
    onInput(edit.text);
    completeAt(slot.key ? undefined : edit.caret);
    if (slot.key) onSubmit(edit.text);
  }

  function handleKey(event: KeyboardEvent) {
    if (event.isComposing) return;
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    // Without a typed text or a choice, Tab leaves the field as usual.
    const completion = items[active] ?? (event.key === "Tab" && slot?.typed ? items[0] : undefined);
    if (step) {
      event.preventDefault();
      if (slot) setActiveText(items.at(active < 0 && step < 0 ? -1 : (active + step) % items.length)?.text);
      else open();
    } else if (completion && (event.key === "Enter" || (event.key === "Tab" && !event.shiftKey))) {
      event.preventDefault();
      accept(completion);
    } else if (["Enter", "Escape", "ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) close();
  }

  function clear() {
    onInput("");
    onSubmit("");
    input.current?.focus();
  }
  return (
    <div class="term-input">
      <div class="field">
        <Icon name="search" />
        <input
          ref={input}
          type="text"
          role="combobox"
          data-search
          aria-label={`Search the ${SIGNALS[signal].records}`}
          aria-autocomplete="list"
          aria-expanded={items.length > 0}
          aria-controls={id}
          aria-activedescendant={active < 0 ? undefined : `${id}-${active}`}
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          enterkeyhint="search"
          placeholder={HINTS[signal]}
          value={text}
          onInput={(event) => {
            onInput(event.currentTarget.value);
            open();
          }}
          onClick={open}
          onBlur={close}
          onKeyDown={handleKey}
        />
        {text && <IconButton icon="close" label="Clear the search" onClick={clear} />}
      </div>
      {/* The field keeps the focus during a click on the list. */}
      <div class="suggestions" hidden={items.length === 0 && !note} onMouseDown={(event) => event.preventDefault()}>
        <ul
          id={id}
          role="listbox"
          tabIndex={-1}
          aria-label={slot?.key ? `Values of ${slot.key}` : "Keys"}
          hidden={items.length === 0}
        >
          {items.map((item, index) => (
            <li
              key={item.text}
              id={`${id}-${index}`}
              role="option"
              aria-selected={index === active}
              onClick={() => accept(item)}
            >
              <code class="truncate">
                <Highlight text={item.text} match={slot?.typed} />
              </code>
              <span class="muted">{item.note}</span>
            </li>
          ))}
        </ul>
        <p class="footnote" role="status">
          {note}
        </p>
      </div>
    </div>
  );
}
