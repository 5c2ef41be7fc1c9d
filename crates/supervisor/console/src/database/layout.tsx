// The form fields of a quota and of shares. The supervisor checks their ranges.

import type { Layout } from "../api/messages";
import { Checkbox, Field, text } from "../ui/forms";

const GB = 2 ** 30;

export function QuotaField({ layout }: { layout?: Layout }) {
  return (
    <Field
      label="Quota in GB"
      name="quota"
      type="number"
      min={0}
      step="any"
      placeholder="None"
      hint="Above it, tables and indexes cannot grow."
      defaultValue={layout?.quota_bytes ? layout.quota_bytes / GB : undefined}
    />
  );
}

/** Returns 0 for none. */
export const readQuota = (form: FormData) => Math.ceil(Number(text(form, "quota")) * GB);

export function ShareFields({ layout }: { layout?: Layout }) {
  return (
    <>
      <Field
        label="Number of shares"
        name="shares"
        type="number"
        min={layout?.share_count ?? 1}
        max={16}
        required={layout !== undefined}
        hint="2, 4, 8 or 16, with as many nodes in each zone. Each page then has three copies instead of six. Shares are never merged."
      />
      {(layout?.share_count ?? 1) === 1 && (
        <Checkbox label="Accept shares even if the nodes have no archive" name="without_archive" />
      )}
    </>
  );
}

export const readShares = (form: FormData) => ({
  shares: Number(text(form, "shares")) || null,
  without_archive: form.has("without_archive"),
});
