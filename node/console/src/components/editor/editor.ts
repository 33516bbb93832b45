// Configures CodeMirror. This module is most of the bundle, so it loads on demand and imports no other console code.
import {
  acceptCompletion,
  autocompletion,
  closeBrackets,
  closeBracketsKeymap,
  closeCompletion,
  insertBracket,
  moveCompletionSelection,
  type CompletionContext,
} from "@codemirror/autocomplete";
import { history, historyKeymap, insertNewline, standardKeymap } from "@codemirror/commands";
import { HighlightStyle, StreamLanguage, syntaxHighlighting } from "@codemirror/language";
import { EditorView, keymap, placeholder, type Command } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { HTTPPrometheusClient } from "@prometheus-io/codemirror-promql/dist/esm/client/prometheus";
import { HybridComplete } from "@prometheus-io/codemirror-promql/dist/esm/complete/hybrid";
import { LanguageType, promQLLanguage } from "@prometheus-io/codemirror-promql/dist/esm/promql";
import { theme } from "./theme";

export type Language = "PromQL" | "LogQL" | "TraceQL";

export interface Editor {
  text: string;
  focus(): void;
  destroy(): void;
}

interface EditorOptions {
  language: Language;
  hint: string;
  fetchFn(url: RequestInfo, init?: RequestInit): Promise<Response>;
  onSubmit(): void;
}

const colors = HighlightStyle.define([
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.number, color: "var(--warning)" },
  { tag: [tags.keyword, tags.function(tags.variableName)], color: "var(--info)" },
  { tag: [tags.operator, tags.comment], color: "var(--muted)" },
]);

/** Colours the tokens that LogQL and TraceQL share. */
const pipelineLanguage = StreamLanguage.define({
  token(stream) {
    if (stream.match(/^"(?:[^"\\]|\\.)*"?|^`[^`]*`?/)) return "string";
    if (stream.match(/^\d[\w.]*/)) return "number";
    if (stream.match(/^[\w.:]+/)) return stream.match(/^\s*\(/, false) ? "keyword" : null;
    if (stream.match(/^[|&=!~<>]+/)) return "operator";
    stream.next();
    return null;
  },
});

const acceptFirstCompletion: Command = (view) => moveCompletionSelection(true)(view) && acceptCompletion(view);

/** If Chromium itself replaces coloured text, it adds an inline style, which the Content-Security-Policy reports. */
const replaceSelection = EditorView.domEventHandlers({
  beforeinput({ inputType, data }, view) {
    const { state } = view;
    if (inputType !== "insertText" || !data || state.selection.main.empty) return false;
    view.dispatch(
      insertBracket(state, data) ?? state.update(state.replaceSelection(data), { userEvent: "input.type" }),
    );
    return true;
  },
});

const COMPLETIONS_VALIDITY_MS = 60_000;

/**
 * Assembles the parts of the library's `PromQLExtension` that the console needs, which keeps the others out of the
 * bundle. Only the server judges a query: the library's linter rejects some that oteld accepts.
 */
function promqlLanguage(fetchFn: EditorOptions["fetchFn"]) {
  const responses = new Map<string, Response>();
  async function cachedFetch(url: RequestInfo, init?: RequestInit): Promise<Response> {
    const key = `${url} ${init?.body}`;
    const response = responses.get(key) ?? (await fetchFn(url, init));
    if (response.ok && !responses.has(key)) {
      responses.set(key, response);
      setTimeout(() => responses.delete(key), COMPLETIONS_VALIDITY_MS);
    }
    return response.clone();
  }
  const language = promQLLanguage(LanguageType.PromQL);
  const strategy = new HybridComplete(new HTTPPrometheusClient({ url: "/prometheus", fetchFn: cachedFetch }));
  return [language, language.data.of({ autocomplete: (context: CompletionContext) => strategy.promQL(context) })];
}

export function createEditor(host: HTMLElement, { language, hint, fetchFn, onSubmit }: EditorOptions): Editor {
  const submit: Command = (view) => {
    closeCompletion(view);
    onSubmit();
    return true;
  };
  const view = new EditorView({
    // In a shadow root, CodeMirror uses constructed style sheets. The Content-Security-Policy blocks <style> elements.
    parent: host.attachShadow({ mode: "open" }),
    extensions: [
      language === "PromQL" ? promqlLanguage(fetchFn) : pipelineLanguage,
      syntaxHighlighting(colors),
      theme,
      history(),
      replaceSelection,
      closeBrackets(),
      autocompletion({ selectOnOpen: false, icons: false, interactionDelay: 0 }),
      placeholder(hint),
      keymap.of([
        { key: "Enter", run: submit, shift: insertNewline },
        { key: "Tab", run: (view) => acceptCompletion(view) || acceptFirstCompletion(view) },
        ...closeBracketsKeymap,
        ...standardKeymap,
        ...historyKeymap,
      ]),
      EditorView.lineWrapping,
      EditorView.contentAttributes.of({ "aria-label": `${language} query` }),
    ],
  });
  return {
    get text() {
      return view.state.doc.toString();
    },
    set text(text) {
      if (text === this.text) return;
      const insert = view.state.toText(text);
      view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert }, selection: { anchor: insert.length } });
    },
    focus: () => view.focus(),
    destroy: () => view.destroy(),
  };
}
