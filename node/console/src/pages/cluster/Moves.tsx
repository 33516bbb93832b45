// The progress of shard moves.
import { useRef } from "preact/hooks";
import { rebalanceStatus, type Shard } from "../../api/cluster";
import { Badge } from "../../components/display";
import { Panel } from "../../components/layout";
import { numberColumn, Table, type Column } from "../../components/Table";
import { ABSENT, formatBytes, formatDuration, plural } from "../../model/format";
import { SECOND } from "../../model/time";
import { useQuery } from "../../state/useQuery";
import { listMoves, PHASES, type Move } from "./placement";

const COLUMNS: Column<Move>[] = [
  { title: "Shard", cell: ({ shard }) => shard },
  { title: "From", cell: ({ from }) => from.join(", ") || ABSENT },
  { title: "To", cell: ({ to }) => to.join(", ") || ABSENT },
  {
    title: "Phase",
    kind: "wide",
    cell: ({ shard, phase }) => (
      <span class="row">
        <progress aria-label={`Phase of shard ${shard}`} value={PHASES.indexOf(phase)} max={PHASES.length} />
        {phase}
      </span>
    ),
  },
  numberColumn("Size", ({ bytes }) => bytes, formatBytes),
];

export function Moves({ shards, pollMs }: { shards: Shard[]; pollMs: number }) {
  const { data: rebalance, error } = useQuery(rebalanceStatus, pollMs);
  const moves = listMoves(shards, rebalance);
  // The API lists only the remaining moves, so progress is relative to the most that this page has seen.
  const total = useRef(0);
  total.current = moves.length === 0 ? 0 : Math.max(total.current, moves.length);

  const progress = rebalance && moves.length > 0 && (
    <>
      <span class="muted">
        {plural(moves.length, "move")} left
        {rebalance.seconds ? `, about ${formatDuration(rebalance.seconds * SECOND)}` : ""}
      </span>
      <progress aria-label="Finished moves" value={total.current - moves.length} max={total.current} />
    </>
  );
  return (
    <Panel
      title="Moves"
      note={rebalance && rebalance.state !== "idle" && <Badge tone="info">rebalance {rebalance.state}</Badge>}
      actions={progress}
    >
      <Table
        name="Moves"
        columns={COLUMNS}
        rows={moves}
        pageSize={10}
        empty={<p class="footnote">No shards are moving.</p>}
      />
      {error && <p class="footnote">Queued moves are not shown: {error.message}</p>}
    </Panel>
  );
}
