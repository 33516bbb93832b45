// Lists the fields of the loaded lines. An expanded field counts its values over the whole time range.
import { useMemo, useState } from "preact/hooks";
import { topValues, type LogLine } from "../../api/logs";
import type { NamedCount } from "../../api/metrics";
import { afterPrimary } from "../../api/schedule";
import { Ranking } from "../../components/display";
import { Icon } from "../../components/Icon";
import { Panel } from "../../components/layout";
import { Result } from "../../components/states";
import { logKey } from "../../model/fields";
import { range } from "../../state/range";
import { facetQuery } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { FieldButtons } from "./FieldButtons";

const PINNED = ["detected_level", "service_name"];
const VALUES_DEFAULT = 10;
const VALUES_MAX = 200;

export function Fields({ lines }: { lines: LogLine[] }) {
  const names = useMemo(() => {
    const found = new Set(lines.flatMap(({ fields }) => Object.keys(fields)));
    return new Set([...PINNED, ...[...found].sort()]);
  }, [lines]);
  return (
    <Panel title="Fields">
      <div class="side-list">
        {[...names].map((name) => (
          <Field key={name} name={name} />
        ))}
      </div>
    </Panel>
  );
}

function Field({ name }: { name: string }) {
  const [isOpen, setOpen] = useState(PINNED.includes(name));
  return (
    <div role="group" aria-label={name}>
      <button class="side-item" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        <Icon name={isOpen ? "down" : "right"} />
        <span class="truncate" title={name}>
          {name}
        </span>
      </button>
      {isOpen && <FieldValues field={name} />}
    </div>
  );
}

function FieldValues({ field }: { field: string }) {
  const [limit, setLimit] = useState(VALUES_DEFAULT);
  // The extra value reveals whether the list is complete.
  const result = useQuery(
    afterPrimary(facetQuery("logs", logKey(field) ?? "", (query) => topValues(query, field, range.value, limit + 1))),
  );
  const label = ({ name }: NamedCount) => (
    <>
      <span class="truncate" title={name}>
        {name || <span class="muted">(absent)</span>}
      </span>
      <span class="hover-actions">
        <FieldButtons field={field} value={name} />
      </span>
    </>
  );
  return (
    <Result of={result}>
      {(values) => (
        <>
          <Ranking items={values.slice(0, limit)} label={label} />
          {values.length > limit && (
            <p class="footnote">
              The {limit} most frequent
              {limit < VALUES_MAX && (
                <button class="button" onClick={() => setLimit(VALUES_MAX)}>
                  More values
                </button>
              )}
            </p>
          )}
        </>
      )}
    </Result>
  );
}
