// The navigation, and the choice of the page by the address's fragment.

import { events, isSignedIn, signOut } from "./api/client";
import { useEventValue, usePoll } from "./api/hooks";
import type { ApiToken, Database, Diagnosis } from "./api/messages";
import { Access, mayManageAccess } from "./pages/Access";
import { DatabasePage } from "./pages/DatabasePage";
import { Databases } from "./pages/Databases";
import { Health } from "./pages/Health";
import { SignIn } from "./pages/SignIn";
import { link, tree } from "./tree";
import { Indent, Loading, Notice, TONES, Title } from "./ui/basics";

const DATABASES_INTERVAL_MS = 1500;
const DOCTOR_INTERVAL_MS = 10_000;
const TOKEN_INTERVAL_MS = 60_000;
const fragment = () => location.hash;

export function App() {
  return useEventValue(events, "session", isSignedIn) ? <Console /> : <SignIn />;
}

function Console() {
  const [, section, name, tab] = useEventValue(window, "hashchange", fragment).split("/");
  const { data: databases, error } = usePoll<Database[]>("databases", DATABASES_INTERVAL_MS);
  const doctor = usePoll<Diagnosis>("doctor", DOCTOR_INTERVAL_MS);
  const { data: token } = usePoll<ApiToken>("token", TOKEN_INTERVAL_MS);
  const findings = doctor.data?.findings.filter(({ status }) => status !== "ok") ?? [];
  const failedChecks = new Set(findings.map(({ check }) => check)).size;

  const page = () => {
    if (section === "health") return <Health {...doctor} />;
    if (section === "access" && mayManageAccess(token)) return <Access />;
    if (!databases) return !error && <Loading />;
    if (!name) return <Databases databases={databases} findings={findings} />;
    const database = databases.find((database) => database.name === name);
    if (!database) return <NotFound />;
    return <DatabasePage key={database.volume} {...{ database, databases, findings, tab }} />;
  };
  return (
    <div class={error ? "console stale" : "console"}>
      <nav class="sidebar" aria-label="Main">
        <div class="brand">
          <img src="icon.svg" alt="" />
          <span>pg_quorum</span>
        </div>
        <a href="#/" aria-current={section !== "health" && section !== "access" && !name && "page"}>
          Databases
        </a>
        <a href="#/health" aria-current={section === "health" && "page"}>
          Health {failedChecks > 0 && <span class="count warn">{failedChecks}</span>}
        </a>
        {mayManageAccess(token) && (
          <a href="#/access" aria-current={section === "access" && "page"}>
            Access
          </a>
        )}
        <div class="tree">
          {tree(databases ?? []).map(({ database, depth }) => (
            <a key={database.volume} href={link(database)} aria-current={database.name === name && "page"}>
              <Indent depth={depth} />
              <span class="name">{database.name}</span>
              <span class={`dot ${TONES[database.state]}`} role="img" title={database.state} />
            </a>
          ))}
        </div>
        <button onClick={signOut} title={token && `Token ${token.name}, with the role ${token.role}`}>
          Sign out
        </button>
      </nav>
      <main class="stack">
        {error && (
          <Notice>
            <strong>{error}</strong> {databases && "This is the last known state."} Retrying…
          </Notice>
        )}
        {page()}
      </main>
    </div>
  );
}

function NotFound() {
  return (
    <div class="empty delayed">
      <Title>No such database</Title>
      <p class="muted">It may have been deleted.</p>
      <a href="#/">Show all databases</a>
    </div>
  );
}
