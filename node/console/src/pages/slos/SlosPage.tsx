// The service level objectives of a tenant, with their budgets.
import { afterWrites, sliding } from "../../api/http";
import { budgetLeft, slos, type SloStatus } from "../../api/slos";
import { Meter } from "../../components/display";
import { Page } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { MINUTE } from "../../model/time";
import { pageLink, param } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { POLL_INTERVAL } from "../alerts/cells";
import { NoDestination } from "../alerts/NoDestination";
import { BudgetLeft, StateBadge } from "./cells";
import { describe } from "./draft";
import { NoErrorSeries, UnstoredStatistics } from "./notes";
import { AddSloButton } from "./SloDialog";
import { SloPage } from "./SloPage";

/** A budget changes slowly, and its query reads the whole period. */
const BUDGET_POLL_INTERVAL = MINUTE;

const COLUMNS: Column<SloStatus>[] = [
  { title: "State", cell: (status) => <StateBadge {...status} />, order: ({ firing }) => -firing.length },
  { title: "SLO", kind: "wide", cell: (status) => <Description {...status} />, order: ({ slo }) => slo.name },
  { title: "Budget left", kind: "number", cell: (status) => <Budget key={status.slo.name} status={status} /> },
];

export function SlosPage() {
  const result = useQuery(afterWrites(slos), POLL_INTERVAL);
  const name = param("name");
  if (name) return <SloPage key={name} name={name} result={result} />;
  const empty = (
    <Empty title="This tenant has no SLOs">
      An SLO states which share of a service’s requests must succeed or be fast. oteld tracks its error budget, and
      alerts if that burns too fast.
    </Empty>
  );
  return (
    <Page title="SLOs" actions={<AddSloButton />}>
      {Boolean(result.data?.length) && <NoDestination />}
      <UnstoredStatistics statuses={result.data ?? []} />
      <section class="panel" aria-label="SLOs">
        <Result of={result}>
          {(rows) => <Table name="SLOs" columns={COLUMNS} rows={rows} pageSize={25} empty={empty} />}
        </Result>
      </section>
    </Page>
  );
}

function Description(status: SloStatus) {
  const { slo, error } = status;
  return (
    <>
      <a href={pageLink("slos", { name: slo.name })}>
        <strong>{slo.name}</strong>
      </a>
      <p class="muted">{describe(slo)}</p>
      {error && <p class="bad">{error}</p>}
      <NoErrorSeries key={slo.name} status={status} />
    </>
  );
}

function Budget({ status }: { status: SloStatus }) {
  const query = sliding(MINUTE, ({ end }) => budgetLeft(status, end));
  const result = useQuery(query, BUDGET_POLL_INTERVAL);
  return (
    <Meter share={Math.max(0, result.data ?? 0)}>
      <BudgetLeft of={result} />
    </Meter>
  );
}
