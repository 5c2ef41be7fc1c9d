// The findings of `quorumctl doctor`.

import type { Polled } from "../api/hooks";
import type { Diagnosis, Finding } from "../api/messages";
import { capitalize, clock } from "../format";
import { Badge, Card, Loading, Notice, Title } from "../ui/basics";

const GROUPS = { problem: "Problems", unknown: "Could not be checked", ok: "Passed" };
const MAX_NAMES = 8;

export function Health({ data, error }: Polled<Diagnosis>) {
  return (
    <>
      <header>
        <Title>Health</Title>
        <p class="muted">
          Would the databases survive a failure now? {data && `Checked at ${clock(data.checked_at_ms)}.`}
        </p>
      </header>
      <Notice>{error && `The checks could not run: ${error}`}</Notice>
      {!data && !error && <Loading />}
      {!error && data?.findings.every(({ status }) => status === "ok") && (
        <Notice tone="good">All checks have passed.</Notice>
      )}
      {Object.entries(GROUPS).map(([group, title]) => (
        <Findings
          key={group}
          title={title}
          findings={data?.findings.filter(({ status }) => status === group) ?? []}
        />
      ))}
    </>
  );
}

/** Lists findings. Equal ones of several volumes are shown once. */
export function Findings({ title, findings }: { title: string; findings: Finding[] }) {
  const merged = new Map<string, Finding & { names: string[] }>();
  for (const finding of findings) {
    const key = `${finding.check} ${finding.message}`;
    const names = (merged.get(key)?.names ?? []).concat(finding.volume_name ?? finding.volume ?? []);
    merged.set(key, { ...finding, names });
  }
  if (merged.size === 0) return null;
  return (
    <Card title={title}>
      <ul class="findings">
        {[...merged].map(([key, { check, status, names, message, remedy }]) => (
          <li key={key}>
            <Badge status={status} />
            <div>
              <strong>{capitalize(check)}</strong>{" "}
              <span class="muted">
                {names.slice(0, MAX_NAMES).join(", ")}
                {names.length > MAX_NAMES && ` and ${names.length - MAX_NAMES} more`}
              </span>
              <p>{withCode(message)}</p>
              {remedy && <p class="muted">Remedy: {withCode(remedy)}</p>}
            </div>
          </li>
        ))}
      </ul>
    </Card>
  );
}

const withCode = (text: string) =>
  text.split("`").map((part, index) => (index % 2 === 1 ? <code>{part}</code> : part));
