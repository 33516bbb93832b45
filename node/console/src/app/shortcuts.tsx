// The keyboard shortcuts of all pages, and their help.
import { useLayoutEffect } from "preact/hooks";
import { Dialog } from "../components/layout";
import { navigate, pageLink, refresh } from "../state/router";
import { PAGES } from "./pages";

const HELP: [keys: string, effect: string][] = [
  ...PAGES.map(({ shortcut, title }): [string, string] => [`g ${shortcut}`, `Go to ${title}`]),
  ["/", "Focus the query or search"],
  ["r", "Refresh"],
  ["Enter", "Run the query"],
  ["Tab", "Accept a completion"],
  ["↑ ↓", "Move between spans or log lines"],
  ["← →", "Collapse or expand a span"],
  ["?", "Show this help"],
];

export function useShortcuts(showHelp: () => void) {
  useLayoutEffect(() => {
    const actions: Record<string, () => void> = {
      ...Object.fromEntries(PAGES.map(({ shortcut, path }) => [`g ${shortcut}`, () => navigate(pageLink(path))])),
      "/": focusSearch,
      "?": showHelp,
      r: refresh,
    };
    let previousKey = "";
    function handle(event: KeyboardEvent) {
      const isTyping = event.target instanceof Element && event.target.closest("input, select, dialog, [data-search]");
      if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
      const action = actions[`${previousKey} ${event.key}`] ?? actions[event.key];
      previousKey = event.key;
      if (!action) return;
      event.preventDefault();
      action();
    }
    addEventListener("keydown", handle);
    return () => removeEventListener("keydown", handle);
  }, []);
}

function focusSearch() {
  const search = document.querySelector<HTMLElement>("[data-search]");
  (search?.shadowRoot?.querySelector<HTMLElement>("[contenteditable]") ?? search)?.focus();
}

export function ShortcutHelp({ onClose }: { onClose(): void }) {
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <dl class="shortcuts">
        {HELP.map(([keys, effect]) => (
          <div>
            <dt>{effect}</dt>
            <dd>
              {keys.split(" ").map((key) => (
                <kbd>{key}</kbd>
              ))}
            </dd>
          </div>
        ))}
      </dl>
      <p class="footnote">
        <a href="/ui/assets/licenses.txt" target="_blank">
          Third-party licences
        </a>
      </p>
    </Dialog>
  );
}
