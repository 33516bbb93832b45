// One metric, with its function, breakdown and filters chosen by click.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { metricLabels, rangeQuery } from "../../api/metrics";
import { CopyButton, LinkButton, Toggle } from "../../components/controls";
import { Badge } from "../../components/display";
import { Panel } from "../../components/layout";
import { Notice, Result } from "../../components/states";
import type { Metric } from "../../model/metrics";
import { queryUnit, type Filter } from "../../model/promql";
import { sampleGrid } from "../../model/series";
import { range } from "../../state/range";
import { param, setParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Filters } from "./Filters";
import { MetricGraph } from "./MetricGraph";
import {
  buildQuery,
  chooseFunction,
  defaultBreakdown,
  describe,
  FUNCTIONS,
  functionsOf,
  isFixed,
  mixesHistograms,
  rateWindow,
  selectionUnit,
  stateLabels,
  type Selection,
} from "./selection";
import { SeriesTable } from "./SeriesTable";
import { breakdownParams, selectedBreakdown, selectedFilters } from "./view";

/** `scope` has the filters that also apply to the grid. */
export function MetricDetails({ metric, scope }: { metric: Metric; scope: Filter[] }) {
  const root = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    // The link that led here is gone, and may have been far down the page.
    const main = root.current?.closest("main");
    main?.focus();
    main?.scrollTo(0, 0);
  }, []);
  const labels = useQuery(metricLabels(metric, scope, range.value));
  return (
    <div ref={root}>
      <Result of={labels}>{(names) => <Details metric={metric} scope={scope} labels={names} />}</Result>
    </div>
  );
}

function Details({ metric, scope, labels }: { metric: Metric; scope: Filter[]; labels: string[] }) {
  const fn = chooseFunction(metric, param("fn"));
  const by = selectedBreakdown()?.filter((label) => labels.includes(label)) ?? defaultBreakdown(metric, labels, scope);
  const selection = { metric, fn, by, filters: [...scope, ...selectedFilters()] };
  const grid = sampleGrid(range.value, 250);
  const query = buildQuery(selection, grid.step);
  const unit = selectionUnit(selection);
  const breakDown = (label: string, isOn: boolean) =>
    setParams(breakdownParams(isOn ? [...by, label] : by.filter((other) => other !== label)));

  return (
    <div class="stack">
      <Panel title={metric.name} note={metric.help} actions={<Badge>{metric.type}</Badge>}>
        <div class="metric-choices">
          <Choices label="Function">
            {functionsOf(metric).map((choice) => (
              <Toggle key={choice} isOn={choice === fn} onChange={() => setParams({ fn: choice })}>
                {choice === "increase" ? `Increase in ${rateWindow(grid.step)}` : FUNCTIONS[choice]}
              </Toggle>
            ))}
          </Choices>
          {labels.length > 0 && (
            <>
              <Choices label="Break down by">
                {labels.map((label) => (
                  <Toggle key={label} isOn={by.includes(label)} onChange={(isOn) => breakDown(label, isOn)}>
                    <span class="truncate">{label}</span>
                  </Toggle>
                ))}
              </Choices>
              <Choices label="Filters">
                <Filters metric={metric} scope={scope} labels={labels} />
              </Choices>
            </>
          )}
          <Choices label="PromQL">
            <code>{query}</code>
            <CopyButton label="Copy the query" text={query} />
            <LinkButton
              icon="edit"
              href={viewLink({ tab: "query", q: query, unit: unit === queryUnit(query) ? "" : unit })}
            >
              Edit the query
            </LinkButton>
          </Choices>
        </div>
      </Panel>
      <Caveats selection={selection} labels={labels} />
      <MetricGraph
        title={`${metric.name}: ${describe(selection)}`}
        query={rangeQuery(query, grid)}
        promql={[query]}
        unit={unit}
      >
        {({ series }) => <SeriesTable series={series} by={by} unit={unit} />}
      </MetricGraph>
    </div>
  );
}

function Choices({ label, children }: { label: string; children: ComponentChildren }) {
  return (
    <>
      <span class="muted" aria-hidden="true">
        {label}
      </span>
      <div class="row" role="group" aria-label={label}>
        {children}
      </div>
    </>
  );
}

function Caveats({ selection, labels }: { selection: Selection; labels: string[] }) {
  const { metric, by, filters } = selection;
  const merged = stateLabels(metric, labels).filter((label) => !by.includes(label) && !isFixed(label, filters));
  return (
    <>
      {merged.length > 0 && (
        <Notice tone="warning">
          The chart combines the values of <code>{merged.join(", ")}</code>. Break it down or filter it to keep them
          apart.
        </Notice>
      )}
      {mixesHistograms(selection) && (
        <Notice tone="warning">
          This metric has both exponential and classic histograms, which cannot be merged. A line that covers both uses
          only the exponential ones.
        </Notice>
      )}
    </>
  );
}
