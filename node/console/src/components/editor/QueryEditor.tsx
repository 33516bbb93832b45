// A query input with a Run button.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { authorizedFetch } from "../../api/http";
import type { Editor, Language } from "./editor";

interface QueryEditorProps {
  language: Language;
  value: string;
  hint: string;
  /** Focuses the editor once it has loaded. */
  takesFocus?: boolean;
  onRun(query: string): void;
}

export function QueryEditor({ language, value, hint, takesFocus, onRun }: QueryEditorProps) {
  const host = useRef<HTMLDivElement>(null);
  const form = useRef<HTMLFormElement>(null);
  const [editor, setEditor] = useState<Editor>();
  const [hasFailed, setFailed] = useState(false);

  useEffect(() => {
    const options = { language, hint, fetchFn: authorizedFetch, onSubmit: () => form.current?.requestSubmit() };
    import("./editor").then(
      ({ createEditor }) => host.current && setEditor(createEditor(host.current, options)),
      () => setFailed(true),
    );
  }, []);
  useEffect(() => editor?.destroy, [editor]);
  useEffect(() => {
    if (takesFocus) editor?.focus();
  }, [editor, takesFocus]);
  useLayoutEffect(() => {
    if (editor) editor.text = value;
  }, [editor, value]);

  function run(event: Event) {
    event.preventDefault();
    onRun(editor?.text.trim() ?? value);
  }
  return (
    <form ref={form} class="query-editor" onSubmit={run}>
      <div class="field">
        <span>{language}</span>
        <div ref={host} data-search>
          {hasFailed && "Cannot load the editor. Reload the page."}
        </div>
      </div>
      <button class="button primary">Run</button>
    </form>
  );
}
