// A database's URIs. The password is fetched only when the user asks for it.

import { useState } from "preact/hooks";
import { read } from "../api/client";
import { useTask } from "../api/hooks";
import type { Access, Database } from "../api/messages";
import { Choice, Notice } from "../ui/basics";

const COPIED_MS = 2000;

type Kind = "uri" | "reader_uri";

export function Connect({ database }: { database: Database }) {
  const [kind, setKind] = useState<Kind>("uri");
  const [isOwner, setOwner] = useState(false);
  const [isPooled, setPooled] = useState(false);
  const [revealed, reveal] = useState<Access | null>(null);
  const [isCopied, setCopied] = useState(false);
  const task = useTask();
  const fetchAccess = () => read<Access>(`databases/${database.name}/access`);
  const uriOf = (access: Access) =>
    (isPooled ? access.pooled : access)?.[isOwner ? (`owner_${kind}` as const) : kind] ?? "";
  const ofRole = isOwner ? database[kind].replace(/\/\/[^@]*\./, "//owner.") : database[kind];
  const hidden = isPooled ? ofRole.replace("@", "~pool@") : ofRole;
  const toggle = async () => reveal(revealed ? null : await fetchAccess());
  const copy = async () => {
    const access = await fetchAccess();
    try {
      await window.navigator.clipboard.writeText(uriOf(access));
    } catch {
      reveal(access);
      throw new Error("The browser denies access to the clipboard. Select the URI and copy it.");
    }
    setCopied(true);
    setTimeout(() => setCopied(false), COPIED_MS);
  };
  return (
    <section class="card" aria-label="Connect">
      <div class="row">
        <Choice<Kind> options={{ Writer: "uri", Readers: "reader_uri" }} value={kind} onChange={setKind} />
        {Boolean(database.lifecycle.owner_generation) && (
          <Choice<boolean> options={{ Superuser: false, Owner: true }} value={isOwner} onChange={setOwner} />
        )}
        <Choice<boolean> options={{ Session: false, Pooled: true }} value={isPooled} onChange={setPooled} />
        <code class="uri">{revealed ? uriOf(revealed) : hidden}</code>
        <button onClick={() => task.run(toggle)}>{revealed ? "Hide password" : "Show password"}</button>
        <button
          class="primary copy"
          title="Copies the URI with its password"
          aria-live="polite"
          onClick={() => task.run(copy)}
        >
          {isCopied ? "Copied" : "Copy URI"}
        </button>
      </div>
      <Notice>{task.error}</Notice>
    </section>
  );
}
