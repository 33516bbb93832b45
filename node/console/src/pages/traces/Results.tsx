// The newest or slowest matches of a search, as traces or as spans.
import type { ComponentChildren } from "preact";
import { isDenial, map, statusOf } from "../../api/http";
import { slowestHits } from "../../api/spans";
import { searchTraces, SPANS_PER_HIT } from "../../api/traces";
import { currentTab, Tabs } from "../../components/controls";
import { CsvButton } from "../../components/download";
import { Panel } from "../../components/layout";
import { Result, Skeleton } from "../../components/states";
import { Table } from "../../components/Table";
import { plural } from "../../model/format";
import type { TimeRange } from "../../model/time";
import { range } from "../../state/range";
import { param, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { spanColumns, traceColumns } from "./columns";
import { spanCsv, spanRows, startingIn, traceCsv, traceRows, type Order } from "./hits";
import { Picks } from "./picks";

const ROWS_DEFAULT = 50;
const ROWS_MAX = 500;

const LISTS = { traces: "Traces", spans: "Spans" };
const ORDERS: Record<Order, string> = { newest: "Newest", slowest: "Slowest" };

interface ResultsProps {
  query: string;
  /** Restricts the results to the spans that start within a part of the range. */
  during?: TimeRange;
  isSelection: boolean;
  empty: ComponentChildren;
}

/** Returns whether a panel's query failed for a reason that the result list reports too. */
export function isRejected({ error }: { error?: Error }): boolean {
  return statusOf(error) === 400 || isDenial(error);
}

export function Results({ query, during, isSelection, empty }: ResultsProps) {
  const unit = currentTab(LISTS) === "spans" ? "span" : "trace";
  const order = currentTab(ORDERS, "order");
  const limit = param("more") ? ROWS_MAX : ROWS_DEFAULT;
  const time = during ?? range.value;
  const search = order === "newest" ? searchTraces(query, time, limit) : slowestHits(query, time, limit, unit);
  const result = useQuery(map(search, (hits) => (during ? startingIn(hits, during) : hits)));

  const hits = result.data ?? [];
  const spans = unit === "span" ? spanRows(hits, order).slice(0, limit) : [];
  const traces = unit === "trace" ? traceRows(hits, order).slice(0, limit) : [];
  const count = spans.length + traces.length;
  const omitsSpans = unit === "span" && hits.some(({ matchCount }) => matchCount > SPANS_PER_HIT);
  // While the next search loads, the empty result is that of the previous one.
  const explanation = result.isLoading ? <Skeleton /> : empty;
  const note = `${count === limit ? `The ${order} ` : ""}${plural(count, unit)}${isSelection ? " of the selection" : ""}`;
  return (
    <Panel
      title="Results"
      note={result.data && !result.isLoading && note}
      actions={
        <>
          <Tabs tabs={LISTS} />
          <Tabs tabs={ORDERS} name="order" label="Order" />
          {count > 0 && (
            <CsvButton subject={`${unit}s`} rows={() => (unit === "span" ? spanCsv(spans) : traceCsv(traces))} />
          )}
        </>
      }
    >
      <Result of={result}>
        {() =>
          unit === "span" ? (
            <Table
              name="Spans"
              columns={spanColumns(spans, query)}
              rows={spans}
              pageSize={ROWS_MAX}
              empty={explanation}
            />
          ) : (
            <Table
              name="Traces"
              columns={traceColumns(traces, query, order === "newest" && !during)}
              rows={traces}
              pageSize={ROWS_MAX}
              empty={explanation}
            />
          )
        }
      </Result>
      {omitsSpans && <p class="footnote">The list has only {SPANS_PER_HIT} of the matching spans of each trace.</p>}
      {count > 0 && unit === "trace" && order === "slowest" && (
        <p class="footnote">Traces are ranked by their slowest matching span.</p>
      )}
      {count === limit && limit < ROWS_MAX && (
        <p class="footnote">
          <a class="button" href={viewLink({ more: 1 })}>
            Show more
          </a>
        </p>
      )}
      <Picks />
    </Panel>
  );
}
