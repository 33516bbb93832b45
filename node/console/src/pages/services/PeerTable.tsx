// Lists the databases, brokers and outside hosts, including those that the map folds.
import { Icon } from "../../components/Icon";
import { Panel } from "../../components/layout";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { peerLink } from "../../state/links";
import { errorRatio } from "./health";
import { ErrorRatio } from "./ServiceTable";
import { OVERFLOW, PEER_TITLES, type Peer } from "./topology";

const outcomes = ({ calls, errors }: Peer) => ({ count: calls, errors });

const COLUMNS: Column<Peer>[] = [
  {
    title: "Peer",
    kind: "wide",
    cell: ({ name, kind }) =>
      name === OVERFLOW ? "Others, beyond the limit on names" : <a href={peerLink(name, kind)}>{name}</a>,
    order: ({ name }) => name,
  },
  secondary({
    title: "Kind",
    cell: ({ kind }) => (
      <span class="muted">
        <Icon name={kind} /> {PEER_TITLES[kind]}
      </span>
    ),
    order: ({ kind }) => kind,
  }),
  secondary({
    title: "Used by",
    cell: ({ services }) => <span title={services.join(", ")}>{services.join(", ")}</span>,
  }),
  numberColumn("Calls", ({ calls }) => calls),
  secondary(numberColumn("Failed", ({ errors }) => errors)),
  {
    ...numberColumn("Errors", (peer) => errorRatio(outcomes(peer))),
    cell: (peer) => <ErrorRatio of={outcomes(peer)} />,
  },
];

export function PeerTable({ peers }: { peers: Peer[] }) {
  if (peers.length === 0) return null;
  return (
    <Panel title="Peers" note="They send no spans. A name leads to the traces that call it.">
      <Table name="Peers" columns={COLUMNS} rows={peers} pageSize={10} />
    </Panel>
  );
}
