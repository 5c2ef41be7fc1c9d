// The copies of a database's volume, by zone.

import { usePoll } from "../api/hooks";
import type { Database, SegmentCopy, Storage } from "../api/messages";
import { bytes } from "../format";
import { Badge, Card, Loading, Notice, TONES } from "../ui/basics";

const INTERVAL_MS = 2000;

export function Copies({ database }: { database: Database }) {
  const { data, error } = usePoll<Storage>(`databases/${database.name}/storage`, INTERVAL_MS);
  const copies = [...(data?.copies ?? [])].sort((a, b) => a.node.localeCompare(b.node));
  const zones = [...new Set(copies.map(({ zone }) => zone))].sort();
  const complete = copies.filter(({ state }) => TONES[state] === "good").length;
  return (
    <Card
      title="Storage"
      aside={data && !error && `${complete} of ${copies.length} copies complete · epoch ${data.epoch}`}
    >
      <Notice>{error && `The state of the copies is unknown: ${error}`}</Notice>
      {data?.has_write_quorum === false && !error && (
        <Notice>There is no write quorum. Commits wait until four copies are available.</Notice>
      )}
      {!data && !error && <Loading />}
      <div class={error ? "columns stale" : "columns"}>
        {zones.map((zone) => (
          <div key={zone} class="zone">
            <h3>Zone {zone || "unknown"}</h3>
            <ul>
              {copies
                .filter((copy) => copy.zone === zone)
                .map((copy, index) => (
                  <Copy key={index} {...copy} />
                ))}
            </ul>
          </div>
        ))}
      </div>
    </Card>
  );
}

function Copy(copy: SegmentCopy) {
  const size =
    copy.state === "behind" ? `${bytes(copy.behind_bytes)} behind` : copy.bytes > 0 && bytes(copy.bytes);
  return (
    <li title={copy.address}>
      <div class="row">
        <strong>{copy.node || copy.address}</strong>
        <small>{size}</small>
        <Badge status={copy.state} />
      </div>
      {copy.state === "healing" && <progress aria-label="Healing" value={copy.progress ?? undefined} />}
      {copy.detail && <small>{copy.detail}</small>}
    </li>
  );
}
