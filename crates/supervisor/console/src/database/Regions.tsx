// The source of a follower, and the followers of a database. It shows nothing without either.

import type { Database, Relay } from "../api/messages";
import { bytes, duration } from "../format";
import { Badge, Card, Notice, Table } from "../ui/basics";

export function Regions({ database: { regions } }: { database: Database }) {
  const { source, followers = [] } = regions ?? {};
  if (!source && followers.length === 0) return null;
  const messages = [source, ...followers].map((other) => other?.relay.message);
  return (
    <Card
      title="Regions"
      aside={source ? "This is a follower, and has only replicas" : "This is the primary"}
    >
      <Table columns={["Volume", "Role", "Relay", "Lag", "Log to copy"]}>
        {source && (
          <Row volume={source.volume} detail={source.nodes.join(", ")} kind="Source" relay={source.relay} />
        )}
        {followers.map(({ volume, name, relay }) => (
          <Row key={volume} volume={name ?? volume} detail={volume} kind="Follower" relay={relay} />
        ))}
      </Table>
      {messages.map((message, index) => (
        <Notice key={index} tone="warn">
          {message}
        </Notice>
      ))}
    </Card>
  );
}

function Row({
  volume,
  detail,
  kind,
  relay,
}: {
  volume: string;
  detail: string;
  kind: string;
  relay: Relay;
}) {
  return (
    <tr>
      <td title={detail}>{volume}</td>
      <td>{kind}</td>
      <td>
        <Badge status={relay.state} />
      </td>
      <td>{duration(relay.lag_ms)}</td>
      <td>{bytes(relay.lag_bytes)}</td>
    </tr>
  );
}
