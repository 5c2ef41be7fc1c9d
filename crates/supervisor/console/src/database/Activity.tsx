// A database's computes, the reasons why they run, and their usage.

import { usePoll } from "../api/hooks";
import type { Database, State } from "../api/messages";
import { bytes, capitalize, duration, number } from "../format";
import { Badge, Card, Figures, Table } from "../ui/basics";

const SERVERS_INTERVAL_MS = 3000;
const EXPLANATIONS: Record<State, string> = {
  creating: "Being created. If that was interrupted, repeat it with the same name.",
  starting: "The writer is starting. New connections wait for it.",
  awake: "Nothing keeps it awake.",
  sleeping: "It uses no CPU or memory. The next connection wakes it.",
  stopped: "Connections are refused until you start it.",
  failing: "It cannot accept writes. The supervisor keeps trying.",
  unmanaged: "Its servers are run by hand. The gateway follows their failovers.",
  deleting: "Being deleted. If that was interrupted, delete it again.",
};

export function Computes({ database: { computes, policy, lifecycle } }: { database: Database }) {
  const limits = `Up to ${number(policy.cpu.max)} CPU and ${bytes(policy.memory_bytes.max)} each`;
  const regions = lifecycle.placement?.computes ?? {};
  const hasRegions = Object.keys(regions).length > 0;
  return (
    <Card title="Computes" aside={limits}>
      {computes.length === 0 ? (
        <p class="placeholder">No compute is running.</p>
      ) : (
        <Table
          columns={["Name", "Role", "Clients", "Cores", "Memory", "Lag", ...(hasRegions ? ["Region"] : [])]}
        >
          {computes.map((compute) => (
            <tr key={compute.name}>
              <td>{compute.name}</td>
              <td>
                <Badge status={compute.state} />
              </td>
              <td>{number(compute.connections)}</td>
              <td>{number(compute.cpu_cores)}</td>
              <td>{bytes(compute.memory_bytes)}</td>
              <td>{duration(compute.lag_ms)}</td>
              {hasRegions && <td>{regions[compute.name]}</td>}
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}

/** Servers that are run by hand. The list of databases lacks them. */
export function Servers({ database }: { database: Database }) {
  const { data } = usePoll<Database>(`databases/${database.name}`, SERVERS_INTERVAL_MS);
  return (
    <Card title="Servers">
      {data?.computes.length ? (
        <Table columns={["Name", "Role", "Lag"]}>
          {data.computes.map(({ name, state, lag_ms }, index) => (
            <tr key={index}>
              <td>{name}</td>
              <td>
                <Badge status={state} />
              </td>
              <td>{duration(lag_ms)}</td>
            </tr>
          ))}
        </Table>
      ) : (
        <p class="placeholder">No server is known.</p>
      )}
    </Card>
  );
}

export function Activity({ database: { state, policy, usage, awake_reasons } }: { database: Database }) {
  const sleeps =
    policy.sleep_after_ms > 0
      ? `Sleeps after ${duration(policy.sleep_after_ms)} without use`
      : "Never sleeps";
  const figures = {
    "Time awake": duration(usage.awake_seconds * 1000),
    "CPU time": duration(usage.cpu_seconds * 1000),
    Memory: `${bytes(usage.memory_byte_seconds / 3600)}·h`,
    Wakes: number(usage.wakes),
  };
  return (
    <Card title="Usage" aside={policy.is_managed && sleeps}>
      <Figures values={figures} />
      {state === "awake" && awake_reasons.length > 0 ? (
        <div>
          <small>Why it is awake</small>
          <ul>
            {awake_reasons.map(({ detail }, index) => (
              <li key={index}>{capitalize(detail)}</li>
            ))}
          </ul>
        </div>
      ) : (
        <p>{EXPLANATIONS[state]}</p>
      )}
    </Card>
  );
}
