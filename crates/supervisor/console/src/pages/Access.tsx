// The API's tokens, and the audit log.

import { useState } from "preact/hooks";
import { ask, change, events } from "../api/client";
import { usePoll } from "../api/hooks";
import type { ApiToken, AuditEntry, NewToken } from "../api/messages";
import { DASH, moment } from "../format";
import { Card, Loading, Notice, Table, Title } from "../ui/basics";
import { Dialog, Field, text } from "../ui/forms";

const INTERVAL_MS = 5000;
const DAY_MS = 86_400_000;
const ROLES = {
  view: "View: sees no data, passwords or logs",
  operate: "Operate: opens, changes and deletes databases",
  admin: "Admin: also raises capacity and quotas",
};

export const mayManageAccess = (token?: ApiToken) => token?.role === "admin" && token.databases.includes("*");

export function Access() {
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<NewToken | null>(null);
  return (
    <>
      <header class="heading">
        <Title>Access</Title>
        <button class="primary" onClick={() => setCreating(true)}>
          New token
        </button>
      </header>
      {created && (
        <Card title={`Token ${created.token.name}`} aside="Copy it now: it cannot be shown again.">
          <div class="row">
            <code class="uri">{created.secret}</code>
            <button onClick={() => setCreated(null)}>Hide</button>
          </div>
        </Card>
      )}
      <Tokens />
      <AuditLog />
      {isCreating && <CreateDialog onCreated={setCreated} onClose={() => setCreating(false)} />}
    </>
  );
}

function CreateDialog({ onCreated, onClose }: { onCreated: (token: NewToken) => void; onClose: () => void }) {
  const create = async (form: FormData) => {
    const body = {
      name: text(form, "name").trim(),
      role: text(form, "role"),
      databases: text(form, "databases")
        .split(/[\s,]+/)
        .filter(Boolean),
      lasts_ms: Number(text(form, "days")) * DAY_MS,
    };
    onCreated(await ask<NewToken>("tokens", JSON.stringify(body)));
    events.dispatchEvent(new Event("change"));
  };
  return (
    <Dialog title="New token" action="Create" onSubmit={create} onClose={onClose}>
      <Field label="Name" name="name" required />
      <label class="field">
        Role
        <select name="role">
          {Object.entries(ROLES).map(([role, label]) => (
            <option key={role} value={role}>
              {label}
            </option>
          ))}
        </select>
      </label>
      <Field label="Databases" name="databases" hint="Such as shop, test-*. For all of them, *." required />
      <Field
        label="Days"
        name="days"
        type="number"
        min={1}
        max={3650}
        defaultValue="90"
        hint="Empty for no expiry."
      />
    </Dialog>
  );
}

function expiry({ expires_at_ms: end }: ApiToken) {
  if (end == null) return "Never";
  return end <= Date.now() ? "Expired" : moment(end);
}

function Tokens() {
  const { data: tokens, error } = usePoll<ApiToken[]>("tokens", INTERVAL_MS);
  const [revoked, revoke] = useState<string | null>(null);
  return (
    <Card title="Tokens">
      <Notice>{error}</Notice>
      {!tokens && !error && <Loading />}
      {tokens?.length === 0 && <p class="muted">There is only admin.token.</p>}
      {tokens && tokens.length > 0 && (
        <Table columns={["Name", "Role", "Databases", "Expires", "Action"]}>
          {tokens.map((token) => (
            <tr key={token.name}>
              <td>{token.name}</td>
              <td>{token.role}</td>
              <td>{token.databases.join(", ")}</td>
              <td>{expiry(token)}</td>
              <td>
                <button aria-label={`Revoke ${token.name}`} onClick={() => revoke(token.name)}>
                  Revoke
                </button>
              </td>
            </tr>
          ))}
        </Table>
      )}
      {revoked && (
        <Dialog
          title={`Revoke ${revoked}`}
          action="Revoke"
          isDangerous
          onSubmit={() => change("DELETE", `tokens/${revoked}`)}
          onClose={() => revoke(null)}
        >
          <p>The token stops working now. The passwords that it has read stay valid until you reset them.</p>
        </Dialog>
      )}
    </Card>
  );
}

function AuditLog() {
  const { data: entries, error } = usePoll<AuditEntry[]>("audit", INTERVAL_MS);
  return (
    <Card title="Audit log" aside="The newest entry first">
      <Notice>{error}</Notice>
      <Table columns={["Time", "Token", "Address", "Status", "Request", "Targets", "Fields"]}>
        {[...(entries ?? [])].reverse().map((entry, index) => (
          <tr key={index}>
            <td>{moment(entry.time)}</td>
            <td>{entry.token ?? DASH}</td>
            <td>{entry.address}</td>
            <td>{entry.status ?? DASH}</td>
            <td>{entry.request}</td>
            <td>{entry.targets.join(", ")}</td>
            <td>
              {entry.fields.join(", ")}
              {entry.omitted ? ` (${entry.omitted} earlier refusals are left out)` : null}
            </td>
          </tr>
        ))}
      </Table>
    </Card>
  );
}
