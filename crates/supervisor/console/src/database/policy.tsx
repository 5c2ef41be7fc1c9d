// The form fields of a policy. The supervisor checks their ranges.

import type { Activity, Policy } from "../api/messages";
import { Checkbox, Field, text } from "../ui/forms";

const RANGES = [
  { key: "cpu", label: "CPU cores", unit: 1, step: "any" },
  { key: "memory_bytes", label: "Memory in MB", unit: 2 ** 20, step: "any" },
  { key: "replicas", label: "Replicas", unit: 1, step: "1" },
] as const;
const PERIODS = [
  { key: "sleep_after_ms", label: "Sleep after", hint: "Seconds without use. With 0, it never sleeps." },
  { key: "scale_up_after_ms", label: "Add a replica after", hint: "Seconds in which the readers are busy." },
  {
    key: "scale_down_after_ms",
    label: "Remove a replica after",
    hint: "Seconds in which the readers are quiet.",
  },
] as const;
const ACTIVITIES: Record<Activity, string> = {
  wal_receiver: "WAL receivers",
  subscription: "Subscriptions",
  cron_job: "pg_cron jobs",
  autovacuum: "Autovacuum",
  unlogged_table: "Unlogged tables, which may lose their rows",
};

/** Without a policy, the fields are empty and optional. */
export function CapacityFields({ policy }: { policy?: Policy }) {
  const numeric = { type: "number", min: 0, required: policy !== undefined } as const;
  return (
    <div class="columns">
      {RANGES.map(({ key, label, unit, step }) => (
        <fieldset key={key} class="range">
          <legend>{label}</legend>
          <input
            {...numeric}
            name={`${key}.min`}
            aria-label={`${label}, minimum`}
            step={step}
            defaultValue={policy && policy[key].min / unit}
          />
          to
          <input
            {...numeric}
            name={`${key}.max`}
            aria-label={`${label}, maximum`}
            step={step}
            defaultValue={policy && policy[key].max / unit}
          />
        </fieldset>
      ))}
      {PERIODS.map(({ key, ...field }) => (
        <Field
          key={key}
          {...numeric}
          {...field}
          name={key}
          step="any"
          defaultValue={policy && policy[key] / 1000}
        />
      ))}
    </div>
  );
}

export function PolicyFields({ policy }: { policy: Policy }) {
  return (
    <>
      <CapacityFields policy={policy} />
      <div class="pair">
        <Field
          label="Allowed networks"
          name="allowed_networks"
          placeholder="All networks"
          hint="The gateway accepts clients only from these, such as 10.0.0.0/8, ::1."
          defaultValue={policy.allowed_networks.join(", ")}
        />
        <Field
          label="Ignored roles"
          name="ignored_roles"
          placeholder="None"
          hint="Separated by commas. They neither wake the database nor keep it awake."
          defaultValue={policy.ignored_roles.join(", ")}
        />
      </div>
      <fieldset class="row">
        <legend>Sleep in spite of</legend>
        {Object.entries(ACTIVITIES).map(([activity, label]) => (
          <Checkbox
            key={activity}
            label={label}
            name="ignored_activities"
            value={activity}
            defaultChecked={policy.ignored_activities.includes(activity as Activity)}
          />
        ))}
      </fieldset>
    </>
  );
}

/** Returns the values that are filled in. One end of a range alone sets both. */
export function readCapacity(form: FormData) {
  const policy: Partial<Policy> = {};
  for (const { key, unit } of RANGES) {
    const [min, max] = [text(form, `${key}.min`), text(form, `${key}.max`)];
    const scale = (value: string) => (unit === 1 ? Number(value) : Math.round(Number(value) * unit));
    if (min || max) policy[key] = { min: scale(min || max), max: scale(max || min) };
  }
  for (const { key } of PERIODS) {
    if (text(form, key)) policy[key] = Math.round(Number(text(form, key)) * 1000);
  }
  return policy;
}

/** Returns only the differences from `old`, so that saving undoes nobody else's change. */
export function readChange(form: FormData, old: Policy): Partial<Policy> {
  const list = (name: string, separator: RegExp) => text(form, name).trim().split(separator).filter(Boolean);
  const entries = Object.entries({
    ...readCapacity(form),
    allowed_networks: list("allowed_networks", /[\s,]/),
    ignored_roles: list("ignored_roles", /\s*,\s*/),
    ignored_activities: form.getAll("ignored_activities"),
  });
  return Object.fromEntries(
    entries.filter(([key, value]) => JSON.stringify(value) !== JSON.stringify(old[key as keyof Policy])),
  );
}
