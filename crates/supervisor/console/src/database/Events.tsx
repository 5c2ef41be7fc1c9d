// What has happened to a database, and why.

import { usePoll } from "../api/hooks";
import type { Database, Event } from "../api/messages";
import { moment } from "../format";
import { Card, Notice, Table } from "../ui/basics";

const INTERVAL_MS = 3000;

export function Events({ database }: { database: Database }) {
  const { data, error } = usePoll<Event[]>(`databases/${database.name}/events`, INTERVAL_MS);
  return (
    <Card title="Events" aside="The newest first">
      <Notice>{error}</Notice>
      {data?.length === 0 && <p class="placeholder">This supervisor has seen no event of the database.</p>}
      {Boolean(data?.length) && (
        <Table columns={["Time", "Event"]}>
          {[...(data ?? [])].reverse().map(({ time_ms, kind, message }, index) => (
            <tr key={index}>
              <td>{moment(time_ms)}</td>
              <td class="prose">
                <p class={kind === "crash" || kind === "out_of_memory" ? "bad" : undefined}>{message}</p>
              </td>
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}
