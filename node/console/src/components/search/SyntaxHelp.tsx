// The syntax of the search box, by example.
import type { Signal } from "../../model/search";
import { Dialog } from "../layout";

type Example = [text: string, meaning: string];

const WORDS: Example[] = [
  ["pool exhausted", "Both words, in any order and case, also in attributes"],
  ['"connection refused"', "This phrase"],
  ["service:cart", "A field with this value. Quote a value with spaces"],
  ["service:cart service:bank", "Either value"],
  ["http.route:/api/*", "* stands for any text"],
  ["user.id:*", "The field exists"],
];

const NEGATION: Example = ["-health -service:cart", "A minus excludes what a term matches"];

const EXAMPLES: Record<Signal, Example[]> = {
  logs: [
    ...WORDS,
    ["level:error", "The detected level"],
    ["attempt>=3", "Compares numbers or durations, also with >, < and <="],
    NEGATION,
    ["parse:json plan:pro", "Extracts fields from JSON lines. There is also parse:logfmt"],
  ],
  spans: [
    ...WORDS,
    ["status:error kind:server name:charge", "The status, kind and name of the span"],
    ["duration>1s", "Compares durations or numbers, also with >=, < and <="],
    NEGATION,
    ["event.exception.type:*", "An attribute of an event"],
  ],
};

export function SyntaxHelp({ signal, onClose }: { signal: Signal; onClose(): void }) {
  return (
    <Dialog title="Search syntax" onClose={onClose}>
      <dl class="syntax-help">
        {EXAMPLES[signal].map(([text, meaning]) => (
          <div>
            <dt>
              <code>{text}</code>
            </dt>
            <dd>{meaning}</dd>
          </div>
        ))}
      </dl>
      <p class="footnote">All terms must hold for the same record. Paste a trace id or span id to find it.</p>
    </Dialog>
  );
}
