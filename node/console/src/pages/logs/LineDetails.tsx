// An expanded log line: its whole text, its stack traces, its links and its fields.
import type { LogLine } from "../../api/logs";
import { CopyButton, IconButton, LinkButton } from "../../components/controls";
import { Properties } from "../../components/display";
import { StackTrace } from "../../components/StackTrace";
import { Highlight } from "../../components/text";
import { parserTerm } from "../../model/fields";
import { guessParser, indentJson, splitAtTraceIds } from "../../model/line";
import { isStackTrace, stackTracesInJson } from "../../model/stack";
import { addTerm, hasTerm } from "../../model/terms";
import { traceLink } from "../../state/links";
import { param, viewLink } from "../../state/router";
import { FIXED_COLUMNS, toggleColumn } from "./columns";
import { FieldButtons } from "./FieldButtons";
import { surroundingLink } from "./SurroundingLines";

export function LineDetails({ line, words }: { line: LogLine; words: string[] }) {
  const { trace_id: traceId, span_id: spanId } = line.fields;
  const parser = guessParser(line.text);
  const parsedLink = parser && parserLink(parser);
  const entries = Object.entries(line.fields);
  // By text, because a parser turns a stack trace of the body into a field too.
  const stacks = new Map(
    [...stackTracesInJson(line.text), ...entries.filter(([, value]) => isStackTrace(value))].map(([name, text]) => [
      text,
      name,
    ]),
  );
  const fields = Object.fromEntries(entries.filter(([, value]) => !stacks.has(value)));
  const actions = (field: string, value: string) => (
    <>
      <FieldButtons field={field} value={value} />
      {!FIXED_COLUMNS.has(field) && (
        <IconButton icon="column" label={`Toggle the column ${field}`} onClick={() => toggleColumn(field)} />
      )}
    </>
  );
  return (
    <div class="stack">
      <LineBody text={line.text} words={words} />
      <div class="row">
        <LinkButton icon="logs" href={surroundingLink(line)}>
          Surrounding lines
        </LinkButton>
        {traceId && (
          <LinkButton icon="traces" href={traceLink(traceId, spanId)}>
            Open the trace
          </LinkButton>
        )}
        {parsedLink && (
          <LinkButton icon="column" href={parsedLink}>
            Extract {parser} fields
          </LinkButton>
        )}
        <CopyButton label="Copy the line" text={line.text} />
      </div>
      {[...stacks].map(([text, name]) => (
        <section aria-label={name}>
          <h3>{name}</h3>
          <StackTrace text={text} words={words} />
        </section>
      ))}
      <Properties values={fields} actions={actions} />
    </div>
  );
}

/** Links to the view with a parser added, unless the search already has it. */
function parserLink(parser: string): string | undefined {
  const isParsed = hasTerm(param("text"), parserTerm(parser)) || param("q").includes(`| ${parser}`);
  return isParsed ? undefined : viewLink({ text: addTerm(param("text"), parserTerm(parser)) });
}

function LineBody({ text, words }: { text: string; words: string[] }) {
  if (isStackTrace(text)) return <StackTrace text={text} words={words} />;
  return (
    <pre>
      {splitAtTraceIds(indentJson(text)).map((part, index) =>
        index % 2 ? <a href={traceLink(part.toLowerCase())}>{part}</a> : <Highlight text={part} match={words} />,
      )}
    </pre>
  );
}
