// Lists the fields of the loaded lines. An expanded field counts its values over the whole time range.
import { useMemo, useState } from "preact/hooks";
import { topValues, type LogLine } from "../../api/logs";
import { afterPrimary } from "../../api/schedule";
import { Facet, FacetValues } from "../../components/facets";
import { Panel } from "../../components/layout";
import { Result } from "../../components/states";
import { logKey } from "../../model/fields";
import { TENANT_LABEL } from "../../model/tenants";
import { range } from "../../state/range";
import { facetQuery } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { FieldButtons } from "./FieldButtons";

const PINNED = ["detected_level", "service_name"];
const VALUES_DEFAULT = 10;

export function Fields({ lines }: { lines: LogLine[] }) {
  const names = useMemo(() => {
    const found = new Set(lines.flatMap(({ fields }) => Object.keys(fields)));
    return new Set([...PINNED, ...[...found].sort()]);
  }, [lines]);
  return (
    <Panel title="Fields">
      <div class="side-list">
        {[...names].map((name) => (
          <Facet key={name} name={name} startsOpen={PINNED.includes(name) || name === TENANT_LABEL}>
            <FieldValues field={name} />
          </Facet>
        ))}
      </div>
    </Panel>
  );
}

function FieldValues({ field }: { field: string }) {
  const [limit, setLimit] = useState(VALUES_DEFAULT);
  // The extra value reveals whether the list is complete.
  const result = useQuery(
    afterPrimary(facetQuery("logs", logKey(field) ?? "", (query) => topValues(query, field, range.value, limit + 1))),
  );
  return (
    <Result of={result}>
      {(values) => (
        <FacetValues
          items={values}
          isTruncated={values.length > limit}
          limit={limit}
          onLimit={setLimit}
          emptyLabel="(absent)"
          actions={(value) => <FieldButtons field={field} value={value} />}
        />
      )}
    </Result>
  );
}
