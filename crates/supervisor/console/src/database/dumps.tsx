// Sends the dump that an import awaits, or fetches that of an export.

import { change, transfer } from "../api/client";
import { useTask } from "../api/hooks";
import type { Dump, Operation } from "../api/messages";
import { bytes } from "../format";
import { Notice } from "../ui/basics";
import { Field } from "../ui/forms";

const PART_BYTES = 1 << 20;

async function upload(path: string, file: File) {
  if (file.size === 0) throw new Error("The file is empty.");
  for (let offset = 0; offset < file.size; offset += PART_BYTES) {
    await transfer(
      "PUT",
      `${path}?offset=${offset}&size=${file.size}`,
      file.slice(offset, offset + PART_BYTES),
    );
  }
}

async function download(path: string, dump: Dump, name: string) {
  const parts: Blob[] = [];
  for (let offset = 0; offset < dump.bytes; offset += PART_BYTES) {
    parts.push(await transfer("GET", `${path}?offset=${offset}&dump=${dump.id}`));
  }
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(new Blob(parts));
  anchor.download = `${name}.dump`;
  anchor.click();
  await change("DELETE", path);
}

export function Transfer({ operation: { id, database, awaits, dump } }: { operation: Operation }) {
  const task = useTask();
  const path = `operations/${id}/dump`;
  const send = (file?: File) => file && task.run(() => upload(path, file));
  return (
    <>
      {awaits === "upload" && (
        <Field
          label="File of pg_dump or pg_dumpall"
          type="file"
          disabled={task.isBusy}
          onInput={(event) => send(event.currentTarget.files?.[0])}
        />
      )}
      {awaits === "download" && dump && (
        <button
          class="primary"
          aria-busy={task.isBusy}
          onClick={() => task.run(() => download(path, dump, database))}
        >
          Download the dump ({bytes(dump.bytes)})
        </button>
      )}
      <Notice>{task.error}</Notice>
    </>
  );
}
