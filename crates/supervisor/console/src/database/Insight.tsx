// What a database is doing. Clients choose the texts of statements and names, so these are only ever text.

import { useState } from "preact/hooks";
import { change } from "../api/client";
import { usePoll } from "../api/hooks";
import type { Database, Insight as Data, LoadSample, Session, Statement } from "../api/messages";
import { DASH, capitalize, duration, moment, number } from "../format";
import { Card, Choice, Loading, Notice, Table } from "../ui/basics";
import { Checkbox, Dialog } from "../ui/forms";
import { Plot } from "../ui/Plot";
import { withGaps } from "./Load";

const INTERVAL_MS = 3000;
const SPANS = { "5 min": 5, "15 min": 15, "1 hour": 60 };
const PLOTTED_WAITS = 4;
const MEANINGS: Record<string, string> = {
  CPU: "Running, or waiting for a core",
  "IO:DataFileRead": "Reading a page from the local cache or the storage nodes",
  "IPC:SyncRep": "A commit waits for the storage nodes",
  Lock: "Another session holds a lock",
  LWLock: "Contention within the server",
  Client: "The client is slow to send or receive",
};

export function Insight({ database }: { database: Database }) {
  const [minutes, setMinutes] = useState(SPANS["5 min"]);
  const { data, error } = usePoll<Data>(`databases/${database.name}/insight?minutes=${minutes}`, INTERVAL_MS);
  if (!data) return error ? <Notice>{error}</Notice> : <Loading />;
  const last = data.load.at(-1);
  const controls = (
    <>
      {last && `Until ${moment(last.time_ms)}`}
      <Choice options={SPANS} value={minutes} onChange={setMinutes} />
    </>
  );
  return (
    <>
      <Notice>{error}</Notice>
      {data.notes.map((note) => (
        <Notice key={note} tone="warn">
          {capitalize(note)}
        </Notice>
      ))}
      <Card title="Load by wait event" aside={controls}>
        {last ? <Waits samples={data.load} /> : <p class="placeholder">Plots appear while it has clients.</p>}
      </Card>
      <Sessions database={database} sessions={data.sessions} />
      <Statements statements={data.statements} />
    </>
  );
}

function Waits({ samples }: { samples: LoadSample[] }) {
  const sums = new Map<string, number>();
  for (const { waits, seconds } of samples) {
    for (const [wait, mean] of Object.entries(waits)) sums.set(wait, (sums.get(wait) ?? 0) + mean * seconds);
  }
  const heaviest = [...sums].sort(([, one], [, other]) => other - one);
  const total = heaviest.reduce((all, [, sum]) => all + sum, 0);
  const points = withGaps(samples);
  const plot = (title: string, unit: string, value: (sample: LoadSample) => number) => (
    <Plot
      key={title}
      title={title}
      unit={unit}
      empty="No samples yet"
      isLive
      times={points.map(({ time }) => time)}
      values={points.map(({ sample }) => sample && value(sample))}
    />
  );
  return (
    <>
      <div class="columns">
        {plot("All", "sessions", ({ waits }) => Object.values(waits).reduce((all, mean) => all + mean, 0))}
        {heaviest
          .slice(0, PLOTTED_WAITS)
          .map(([wait]) => plot(wait, "sessions", ({ waits }) => waits[wait] ?? 0))}
        {plot("Cache misses", "pages / s", ({ cache_misses, seconds }) => cache_misses / seconds)}
      </div>
      {total > 0 && (
        <Table columns={["Wait event", "Meaning", "Share"]}>
          {heaviest.map(([wait, sum]) => (
            <tr key={wait}>
              <td>{wait}</td>
              <td>{MEANINGS[wait] ?? MEANINGS[wait.split(":")[0] ?? ""] ?? DASH}</td>
              <td>{number((100 * sum) / total)} %</td>
            </tr>
          ))}
        </Table>
      )}
    </>
  );
}

const Query = ({ text }: { text?: string | null }) =>
  text == null ? <span class="muted">Needs the role operate</span> : <code>{text}</code>;

function Sessions({ database, sessions }: { database: Database; sessions: Session[] }) {
  const [chosen, choose] = useState<Session>();
  const blocks = ({ compute, pid }: Session) =>
    sessions.filter((other) => other.compute === compute && other.blocked_by.includes(pid)).length;
  const interrupt = ({ compute, pid, since }: Session, form: FormData) =>
    change("POST", `databases/${database.name}/interruptions`, {
      compute,
      pid,
      since,
      keeps_session: form.has("keep"),
    });
  return (
    <Card title="Busy sessions">
      {sessions.length === 0 ? (
        <p class="placeholder">No session is in a transaction.</p>
      ) : (
        <Table columns={["Statement", "Session", "State", "Transaction", "Action"]}>
          {sessions.map((session) => (
            <tr key={`${session.compute} ${session.pid}`}>
              <td class="prose">
                <Query text={session.query} />
                {blocks(session) > 0 && (
                  <p class="bad">
                    Blocks {blocks(session)} other{blocks(session) > 1 && "s"}
                  </p>
                )}
                {session.blocked_by.length > 0 && (
                  <p class="warn">
                    Waits for {session.blocked_by.map((pid) => pid || "a prepared transaction").join(", ")}
                  </p>
                )}
              </td>
              <td>
                {session.pid} on {session.compute}
                <p class="muted">
                  {[session.role, session.application, session.client].filter(Boolean).join(" · ")}
                </p>
              </td>
              <td>{session.wait ?? session.state}</td>
              <td>{duration(session.transaction_ms)}</td>
              <td>
                <button aria-label={`End session ${session.pid}`} onClick={() => choose(session)}>
                  End
                </button>
              </td>
            </tr>
          ))}
        </Table>
      )}
      {chosen && (
        <Dialog
          title={`End session ${chosen.pid}`}
          action="End"
          isDangerous
          onSubmit={(form) => interrupt(chosen, form)}
          onClose={() => choose(undefined)}
        >
          <p>Its transaction is rolled back, and its client is disconnected.</p>
          {chosen.state === "active" && <Checkbox label="Only cancel its running statement" name="keep" />}
        </Dialog>
      )}
    </Card>
  );
}

function Statements({ statements }: { statements: Statement[] }) {
  return (
    <Card title="Heaviest statements">
      {statements.length === 0 ? (
        <p class="placeholder">No statement has finished in this time.</p>
      ) : (
        <Table columns={["Statement", "In", "Total", "Calls", "Mean", "Rows / call", "Pages / call"]}>
          {statements.map(({ id, dbname, query, hint, total_ms, calls, rows, pages }) => (
            <tr key={`${dbname} ${id}`}>
              <td class="prose">
                <Query text={query} />
                {hint && <p class="warn">{capitalize(hint)}</p>}
              </td>
              <td>{dbname}</td>
              <td>{duration(total_ms)}</td>
              <td>{number(calls)}</td>
              <td>{duration(total_ms / calls)}</td>
              <td>{number(rows / calls)}</td>
              <td>{number(pages / calls)}</td>
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}
