// One SLO: its budget, its error ratio over time, and what burned the budget.
import { useState } from "preact/hooks";
import { all } from "../../api/http";
import {
  allowedRatio,
  budgetLeft,
  burnHistory,
  deleteSlo,
  isEditable,
  periodEvents,
  type Slo,
  type SloStatus,
} from "../../api/slos";
import { Chart } from "../../components/chart/Chart";
import { IconButton, LinkButton } from "../../components/controls";
import { Stats } from "../../components/display";
import { FormDialog } from "../../components/forms";
import { Page, Panel } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { numberColumn, Table, type Column } from "../../components/Table";
import { TimeControls } from "../../components/TimeControls";
import { optional } from "../../model/format";
import { BLUE, plotsByLabels, RED } from "../../model/plots";
import { seriesName, sum, timestamps, type Labels, type Matrix, type Series } from "../../model/series";
import { durationLiteral } from "../../model/source";
import { formatChoices, formatTerm } from "../../model/terms";
import { SECOND } from "../../model/time";
import { serviceLink } from "../../state/links";
import { range } from "../../state/range";
import { navigate, now, pageLink, viewLink } from "../../state/router";
import { useQuery, type QueryState } from "../../state/useQuery";
import { BudgetLeft, formatShare, StateBadge } from "./cells";
import { describe, periodOf } from "./draft";
import { NoErrorSeries, UnstoredStatistics } from "./notes";
import { SloDialog } from "./SloDialog";

const CHART_PIXELS = 180;

export function SloPage({ name, result }: { name: string; result: QueryState<SloStatus[]> }) {
  const [task, setTask] = useState<{ kind: "edit" | "delete"; slo: Slo; version?: string }>();
  const close = () => setTask(undefined);
  const status = result.data?.find(({ slo }) => slo.name === name);

  async function remove() {
    await deleteSlo(name);
    navigate(pageLink("slos"));
  }
  return (
    <Page title={name} parent={{ title: "SLOs", href: pageLink("slos") }} actions={<TimeControls />}>
      {status && (
        <div class="row">
          <StateBadge {...status} />
          <p>{describe(status.slo)}</p>
          <div class="actions">
            {status.slo.service && (
              <LinkButton icon="services" href={serviceLink(status.slo.service)}>
                Service
              </LinkButton>
            )}
            <LinkButton icon="bell" href={pageLink("alerts", { label: `slo=${name}` })}>
              Alerts
            </LinkButton>
            {isEditable(status) ? (
              <>
                <IconButton
                  icon="edit"
                  label={`Edit ${name}`}
                  onClick={() => setTask({ kind: "edit", slo: status.slo, version: status.version })}
                />
                <IconButton
                  icon="trash"
                  label={`Delete ${name}`}
                  onClick={() => setTask({ kind: "delete", slo: status.slo })}
                />
              </>
            ) : (
              <span class="muted">Defined in {status.file}</span>
            )}
          </div>
        </div>
      )}
      <Result of={result}>
        {() => (status ? <Details status={status} /> : !result.isLoading && <Empty title="No SLO has this name" />)}
      </Result>
      {task?.kind === "edit" && <SloDialog initial={task.slo} version={task.version} onClose={close} />}
      {task?.kind === "delete" && (
        <FormDialog title="Delete the SLO" action="Delete" onSubmit={remove} onClose={close}>
          <p>
            Delete <strong>{name}</strong> and its alerts for all users? This cannot be undone.
          </p>
        </FormDialog>
      )}
    </Page>
  );
}

function Details({ status }: { status: SloStatus }) {
  const { slo, error, period_seconds } = status;
  const budget = useQuery(budgetLeft(status, now.value));
  const history = useQuery(
    all(burnHistory(status, range.value), periodEvents(status, Math.min(range.value.end, now.value))),
  );
  const achieved = (left: number) => `${Number((100 * (1 - (1 - left) * allowedRatio(slo))).toFixed(4))}%`;
  const totals = {
    "Budget left": <BudgetLeft of={budget} />,
    [`Good over ${periodOf(slo)}`]: optional(budget.data, achieved),
    Objective: `${slo.objective}%`,
  };
  const wholePeriod = <a href={viewLink({ range: durationLiteral(period_seconds * SECOND) })}>Show the whole period</a>;
  return (
    <div class="stack">
      {error && <Notice tone="bad">Its alerts may be missing or outdated: {error}</Notice>}
      <UnstoredStatistics statuses={[status]} />
      <NoErrorSeries status={status} />
      <Stats items={totals} />
      <Result of={history}>
        {([{ errorRatio, badEvents }, events]) => (
          <div class="stack">
            <Panel title="Error ratio" note="Above the allowed ratio, the budget would not last" actions={wholePeriod}>
              <RatioChart matrix={errorRatio} allowed={allowedRatio(slo)} />
            </Panel>
            <Panel title="What burned the budget" note="Bad events in the selected time range">
              <Burn slo={slo} badEvents={badEvents} allowedEvents={events * allowedRatio(slo)} />
            </Panel>
          </div>
        )}
      </Result>
    </div>
  );
}

function RatioChart({ matrix, allowed }: { matrix: Matrix; allowed: number }) {
  if (matrix.series.length === 0) return <Empty title="No events in this time range" />;
  const limit = { name: "allowed", color: RED, values: timestamps(matrix.grid).map(() => allowed) };
  const toPlots = (series: Series[]) => [
    ...series.map(({ values }) => ({ name: "bad events", color: BLUE, values })),
    limit,
  ];
  return (
    <Chart
      label="The error ratio and the allowed ratio"
      matrix={matrix}
      height={CHART_PIXELS}
      unit="ratio"
      toPlots={toPlots}
    />
  );
}

interface Cause {
  labels: Labels;
  count: number;
}

function Burn({ slo, badEvents, allowedEvents }: { slo: Slo; badEvents: Matrix; allowedEvents: number }) {
  if (badEvents.series.length === 0) return <Empty title="No bad events in this time range" />;
  const causes = badEvents.series.map(({ labels, values }): Cause => ({ labels, count: sum(values) }));
  const columns: Column<Cause>[] = [
    {
      title: slo.service ? "Operation" : "Series",
      kind: "wide",
      cell: ({ labels }) => <CauseName slo={slo} labels={labels} />,
    },
    numberColumn("Bad events", ({ count }) => count),
    numberColumn("Of the budget", ({ count }) => (allowedEvents > 0 ? count / allowedEvents : null), formatShare),
  ];
  return (
    <>
      <Chart label="Bad events over time" matrix={badEvents} height={CHART_PIXELS} toPlots={plotsByLabels} bars />
      <Table name="Causes" columns={columns} rows={causes.sort((a, b) => b.count - a.count)} pageSize={20} />
    </>
  );
}

function CauseName({ slo: { service, operation, latency }, labels }: { slo: Slo; labels: Labels }) {
  if (!service) return <code>{Object.keys(labels).length > 0 ? seriesName(labels) : "all"}</code>;
  const name = labels.span_name ?? operation ?? "";
  const isBad = latency ? { key: "duration", operator: ">", value: latency } : { key: "status", value: "error" };
  return (
    <div class="row">
      {name}
      <a href={pageLink("traces", { text: `${formatChoices({ service, name })} ${formatTerm(isBad)}` })}>
        {latency ? "Slow traces" : "Failed traces"}
      </a>
    </div>
  );
}
