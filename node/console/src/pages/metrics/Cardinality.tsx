// Shows which metrics and labels account for the series. A click narrows the counts.
import { cardinality, type NamedCount } from "../../api/metrics";
import { Ranking, Stats } from "../../components/display";
import { QueryEditor } from "../../components/editor/QueryEditor";
import { Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { formatCount } from "../../model/format";
import { labelSelector, metricSelector, pairSelector } from "../../model/promql";
import { range } from "../../state/range";
import { param, submitParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";

export function Cardinality() {
  const result = useQuery(cardinality(range.value, 20, param("match")));
  return (
    <>
      <QueryEditor
        language="PromQL"
        value={param("match")}
        hint='All series, or a selector such as {job="checkout"}'
        onRun={(match) => submitParams({ match })}
      />
      <Result of={result}>
        {({ headStats, ...counts }) =>
          headStats.numSeries === 0 ? (
            <EmptyRange title="No series match" />
          ) : (
            <div class="stack">
              <Stats
                items={{
                  Series: formatCount(headStats.numSeries),
                  "Label pairs": formatCount(headStats.numLabelPairs),
                }}
              />
              <div class="columns">
                <Counts title="Series by metric" items={counts.seriesCountByMetricName} selector={metricSelector} />
                <Counts title="Values by label" items={counts.labelValueCountByLabelName} selector={labelSelector} />
                <Counts
                  title="Series by label pair"
                  items={counts.seriesCountByLabelValuePair}
                  selector={pairSelector}
                />
              </div>
            </div>
          )
        }
      </Result>
    </>
  );
}

function Counts({ title, items, selector }: { title: string; items: NamedCount[]; selector(name: string): string }) {
  const link = ({ name }: NamedCount) => (
    <a class="truncate" title={name} href={viewLink({ match: selector(name) })}>
      {name}
    </a>
  );
  return (
    <Panel title={title}>
      <Ranking items={items} label={link} />
    </Panel>
  );
}
