// The periods in which alerts fired.
import { sliding } from "../../api/http";
import { alertHistory, type AlertHistory, type Episode } from "../../api/notifications";
import { Select, type Option } from "../../components/controls";
import { Badge } from "../../components/display";
import { Empty, Result } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { alertSelector } from "../../model/alert";
import { formatCount, formatTime } from "../../model/format";
import { parseFilters } from "../../model/promql";
import { DAY, encodeRange, MINUTE, parseDuration, widen } from "../../model/time";
import { serviceLink } from "../../state/links";
import { param, setParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { POLL_INTERVAL, Title } from "./cells";
import { currentFilter, FilterControls } from "./FilterControls";
import { labelPairs, serviceOf } from "./rows";

const EPISODES_MAX = 500;
const LINK_MARGIN = 15 * MINUTE;
const PERIODS: Option[] = [
  ["", "24 hours"],
  ["7d", "7 days"],
  ["30d", "30 days"],
];

const COLUMNS: Column<Episode>[] = [
  {
    title: "State",
    cell: (episode) => <State {...episode} />,
    order: ({ is_firing }) => Number(is_firing),
  },
  {
    title: "Alert",
    kind: "wide",
    cell: (episode) => <Description {...episode} />,
    order: ({ labels }) => labels.alertname ?? "",
  },
  timeColumn("First fired", ({ first_firing_at }) => first_firing_at),
  secondary(timeColumn("Last fired", ({ last_firing_at }) => last_firing_at)),
];

function timeColumn(title: string, time: (episode: Episode) => string): Column<Episode> {
  return { title, kind: "number", cell: (row) => formatTime(time(row)), order: (row) => Date.parse(time(row)) };
}

export function History() {
  const { alertname, labels } = currentFilter();
  const pairs = parseFilters(labels).map(({ label, value }) => [label, value]);
  const selector = alertname || pairs.length > 0 ? alertSelector({ alertname, ...Object.fromEntries(pairs) }) : "";
  const period = parseDuration(param("period")) ?? DAY;
  const query = sliding(period, (range) => alertHistory(range, selector, EPISODES_MAX));
  const result = useQuery(query, period > DAY ? MINUTE : POLL_INTERVAL);
  return (
    <>
      <FilterControls>
        <Select label="Last" value={param("period")} options={PERIODS} onChange={(period) => setParams({ period })} />
      </FilterControls>
      <section class="panel" aria-label="History">
        <Result of={result}>{(history) => <Episodes {...history} />}</Result>
      </section>
    </>
  );
}

function Episodes({ total, episodes }: AlertHistory) {
  const text = param("find").toLowerCase();
  const rows = episodes.filter(({ labels }) => labelPairs(labels).some((pair) => pair.toLowerCase().includes(text)));
  const empty = <Empty title="No matching alert fired in this period" />;
  return (
    <>
      <Table name="History" columns={COLUMNS} rows={rows} pageSize={50} empty={empty} />
      {total > episodes.length && (
        <p class="footnote">
          Only the latest {formatCount(episodes.length)} of {formatCount(total)} are loaded. Select a label to see more.
        </p>
      )}
    </>
  );
}

function State({ is_firing, is_waiting, is_silenced }: Episode) {
  const ended = is_waiting ? <Badge tone="warning">not known yet</Badge> : <Badge tone="good">ended</Badge>;
  return (
    <>
      {is_firing ? <Badge tone="bad">firing</Badge> : ended}
      {is_silenced && (
        <p>
          <Badge>silenced</Badge>
        </p>
      )}
    </>
  );
}

function Description({ labels, active_at, last_firing_at }: Episode) {
  const service = serviceOf({ labels });
  const period = widen({ start: Date.parse(active_at), end: Date.parse(last_firing_at) }, LINK_MARGIN);
  const range = encodeRange({ ...period, end: Math.min(period.end, Date.now()) }, MINUTE);
  return (
    <>
      <Title name={labels.alertname ?? ""} labels={labels} />
      {service && <a href={serviceLink(service, { range })}>The service at that time</a>}
    </>
  );
}
