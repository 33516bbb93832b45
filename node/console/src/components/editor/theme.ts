// The editor's styles. Only custom properties and inherited values reach its shadow root.
import { EditorView } from "@codemirror/view";

export const theme = EditorView.theme({
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { font: "12px/18px var(--mono)", fontVariantLigatures: "none" },
  ".cm-content": { padding: "5px 0", caretColor: "var(--text)" },
  ".cm-placeholder": { color: "var(--muted)" },
  ".cm-tooltip": {
    background: "var(--surface)",
    border: "1px solid var(--border)",
    borderRadius: "6px",
    boxShadow: "var(--shadow)",
  },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": { font: "12px var(--mono)", maxHeight: "20em" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { padding: "5px 10px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": { background: "var(--selected)", color: "var(--text)" },
  ".cm-completionMatchedText": { textDecoration: "none", color: "var(--info)" },
  ".cm-completionDetail": { color: "var(--muted)", fontStyle: "normal", marginLeft: "2em" },
});
