// Restores, resets and renames: their plan, their confirmation and their progress.

import type { RenderableProps } from "preact";
import { useEffect, useState } from "preact/hooks";
import { ask, change, messageOf } from "../api/client";
import { type Polled, useTask } from "../api/hooks";
import type { Action, Database, Operation, Plan } from "../api/messages";
import { moment } from "../format";
import { link } from "../tree";
import { Notice } from "../ui/basics";
import { Dialog, Field, text } from "../ui/forms";

interface Props {
  database: Database;
  onClose: () => void;
}

const noun = ({ action }: Operation) => Object.keys(action)[0];

function usePlan(name: string, action: Action | null): Polled<Plan> {
  const [plan, setPlan] = useState<Polled<Plan>>({});
  const body = action && JSON.stringify(action);
  useEffect(() => {
    let isCurrent = true;
    setPlan({});
    if (body) {
      ask<Plan>(`databases/${name}/plans`, body).then(
        (data) => isCurrent && setPlan({ data }),
        (error) => isCurrent && setPlan({ error: messageOf(error) }),
      );
    }
    return () => void (isCurrent = false);
  }, [name, body]);
  return plan;
}

interface ReplaceProps {
  title: string;
  name: string;
  /** `null` while the input is incomplete. */
  action: Action | null;
  onClose: () => void;
}

/** Shows the plan for replacing a database's data, and asks for its name. */
export function ReplaceDialog({ title, name, action, onClose, children }: RenderableProps<ReplaceProps>) {
  const [typed, setTyped] = useState("");
  const { data: plan, error } = usePlan(name, action);
  const submit = async () => {
    await change("POST", `databases/${name}/operations`, { action: plan?.action });
    location.hash = link({ name });
  };
  return (
    <Dialog
      title={title}
      action="Replace data"
      isDangerous
      isDisabled={!plan || typed.trim() !== name}
      onSubmit={submit}
      onClose={onClose}
    >
      {children}
      <Notice>{error}</Notice>
      <ul aria-label="Plan">
        {plan?.effects.map((effect) => (
          <li key={effect}>{effect}</li>
        ))}
      </ul>
      <Field label={`Type “${name}” to confirm`} onInput={(event) => setTyped(event.currentTarget.value)} />
    </Dialog>
  );
}

export function ResetDialog({ database: { name }, onClose }: Props) {
  return <ReplaceDialog title={`Reset ${name}`} action={{ reset: {} }} {...{ name, onClose }} />;
}

export function UndoDialog({ database: { name: from, lifecycle }, onClose }: Props) {
  const name = lifecycle.former_state?.of ?? "";
  return <ReplaceDialog title={`Restore ${name}`} action={{ restore: { from } }} {...{ name, onClose }} />;
}

export function RenameDialog({ database: { name }, onClose }: Props) {
  const submit = async (form: FormData) => {
    const to = text(form, "name").trim();
    await change("POST", `databases/${name}/operations`, { action: { rename: { to } } });
    location.hash = "#/";
  };
  return (
    <Dialog title={`Rename ${name}`} action="Rename" isDangerous onSubmit={submit} onClose={onClose}>
      <p>All sessions end. The URI gets the new name, and keeps its password.</p>
      <Field label="New name" name="name" required />
    </Dialog>
  );
}

/** Shows a running or a failed operation, a former state's origin, and an expiry. */
export function LifecycleNotices({ database: { lifecycle } }: { database: Database }) {
  const { operation, former_state, expires_at_ms } = lifecycle;
  const canceling = useTask();
  const cancel = () => canceling.run(() => change("POST", `operations/${operation?.id}/cancel`));
  return (
    <>
      {operation?.state === "running" && (
        <Notice tone="busy">
          A {noun(operation)} is running: {operation.progress ?? "starting"}.{" "}
          <button aria-busy={canceling.isBusy} onClick={cancel}>
            Cancel
          </button>
        </Notice>
      )}
      <Notice>{canceling.error}</Notice>
      {operation?.problem && (
        <Notice tone="warn">
          The {noun(operation)} of {moment(operation.started_at_ms)} has failed, and changed nothing:{" "}
          {operation.problem.message}
        </Notice>
      )}
      {former_state && (
        <Notice tone="busy">
          This is the state of {former_state.of} until {moment(former_state.until_ms)}. Branch it to read it.
        </Notice>
      )}
      {expires_at_ms !== null && <Notice tone="warn">It is deleted on {moment(expires_at_ms)}.</Notice>}
    </>
  );
}
