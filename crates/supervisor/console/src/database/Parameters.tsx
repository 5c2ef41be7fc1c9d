// The parameters of a database that differ from PostgreSQL's defaults.

import { usePoll } from "../api/hooks";
import type { Database, Parameter } from "../api/messages";
import { DASH, capitalize } from "../format";
import { Notice, Table } from "../ui/basics";

/** Each request opens the volume on its nodes. A change in the console causes one by itself. */
const INTERVAL_MS = 600_000;

export function Parameters({ database }: { database: Database }) {
  const { data, error } = usePoll<Parameter[]>(`databases/${database.name}/parameters`, INTERVAL_MS);
  if (!data) return <Notice tone="quiet">{error}</Notice>;
  return (
    <Table columns={["Name", "In force", "Source"]}>
      {data.map(({ name, value, source, running_value }) => (
        <tr key={name}>
          <td>{name}</td>
          <td class="prose">
            <code>{running_value ?? value ?? DASH}</code>
            {running_value != null && <p class="warn">After a restart: {value ?? "the default"}</p>}
          </td>
          <td>{capitalize(source)}</td>
        </tr>
      ))}
    </Table>
  );
}
