// Lists the attributes of all matching spans, with their most frequent values.
import { useState } from "preact/hooks";
import type { NamedCount } from "../../api/metrics";
import { surveyAttributes, topSpanValues, VALUES_PER_ATTRIBUTE } from "../../api/spans";
import { Facet, FacetValues } from "../../components/facets";
import { Icon } from "../../components/Icon";
import { Panel } from "../../components/layout";
import { Result } from "../../components/states";
import { shortName, unlistedCount, type Distribution, type ValueCounts } from "../../model/comparison";
import { formatCount, plural } from "../../model/format";
import { durationHistogramInput } from "../../model/spansets";
import { TENANT_LABEL } from "../../model/tenants";
import { chosenValues } from "../../model/terms";
import { range } from "../../state/range";
import { param } from "../../state/router";
import { facetQuery } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { isRejected } from "./Results";
import { searchKey } from "./terms";
import { ValueFilters } from "./ValueFilters";

const PINNED = [`resource.${TENANT_LABEL}`, "resource.service.name", "status", "name"];

export function Attributes({ query }: { query: string }) {
  const result = useQuery(surveyAttributes(query, range.value));
  const [text, setText] = useState("");
  if (result.data?.spans === 0 || isRejected(result)) return null;
  return (
    <Panel
      title="Attributes"
      note={
        result.data && `${result.data.isPartial ? "Names from the newest " : ""}${plural(result.data.spans, "span")}`
      }
    >
      <label class="field attribute-search">
        <Icon name="search" />
        <input
          aria-label="Find an attribute"
          placeholder="Find an attribute"
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </label>
      <Result of={result}>
        {(survey) => (
          <div class="side-list attribute-list">
            {listed(survey, text).map(([name, counts]) => (
              <Attribute key={name} name={name} counts={survey.isPartial ? undefined : counts} />
            ))}
          </div>
        )}
      </Result>
    </Panel>
  );
}

/** Omits the intrinsics that are empty in every span. */
function listed({ attributes }: Distribution, text: string): [string, ValueCounts][] {
  const rank = (name: string) => (PINNED.includes(name) ? PINNED.indexOf(name) : PINNED.length);
  return [...attributes]
    .filter(([name, { total, values }]) => values.get("") !== total && name.toLowerCase().includes(text.toLowerCase()))
    .sort(([a], [b]) => rank(a) - rank(b) || shortName(a).localeCompare(shortName(b)));
}

interface AttributeProps {
  name: string;
  /** Absent unless they cover the whole range. */
  counts?: ValueCounts;
}

function Attribute(props: AttributeProps) {
  const { name, counts } = props;
  const note = counts && (
    <small class="actions" title="Spans with this attribute">
      {formatCount(counts.total - (counts.values.get("") ?? 0))}
    </small>
  );
  return (
    <Facet name={name} label={shortName(name)} startsOpen={PINNED.slice(0, 3).includes(name)} note={note}>
      <Values {...props} />
    </Facet>
  );
}

function Values({ name: attribute, counts }: AttributeProps) {
  const [limit, setLimit] = useState(VALUES_PER_ATTRIBUTE);
  const key = searchKey(attribute) ?? attribute;
  // `counts` lacks the rarer values, and the alternatives to a value that the search has chosen.
  const needsQuery = !counts || limit > VALUES_PER_ATTRIBUTE || chosenValues(param("text"), key).length > 0;
  // The extra value reveals whether the list is complete.
  const count = (query: string) =>
    topSpanValues(durationHistogramInput(query) ?? query, attribute, range.value, limit + 1);
  const result = useQuery(needsQuery ? facetQuery("spans", key, count) : undefined);

  const list = (items: NamedCount[], isTruncated: boolean) => (
    <FacetValues
      items={items.toSorted((a, b) => b.value - a.value)}
      isTruncated={isTruncated}
      limit={limit}
      onLimit={setLimit}
      emptyLabel="(empty)"
      actions={(value) => <ValueFilters attribute={attribute} value={value} />}
    />
  );
  if (!counts || result.data || result.error)
    return <Result of={result}>{(items) => list(items, items.length > limit)}</Result>;
  const known = [...counts.values].map(([name, value]) => ({ name, value }));
  return <div aria-busy={result.isLoading}>{list(known, unlistedCount(counts) > 0)}</div>;
}
