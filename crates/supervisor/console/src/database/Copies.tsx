// The copies of a database's volume by zone, its shares and its quota.

import { usePoll } from "../api/hooks";
import type { Database, Layout, SegmentCopy, Storage } from "../api/messages";
import { bytes, capitalize } from "../format";
import { Badge, Card, Loading, Notice, Table, TONES } from "../ui/basics";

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
      {database.layout && <Growth {...database.layout} />}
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
      {database.layout && database.layout.shares.length > 1 && <Shares {...database.layout} />}
    </Card>
  );
}

function Growth({ quota_bytes, quota_used_bytes, activity, obstacle }: Layout) {
  return (
    <>
      <Notice tone="busy">{activity && capitalize(activity)}</Notice>
      <Notice tone="warn">{obstacle && capitalize(obstacle)}</Notice>
      {quota_bytes != null && (
        <p>
          Quota: {bytes(quota_bytes)}
          {quota_used_bytes != null && `, of which ${bytes(quota_used_bytes)} are used`}
        </p>
      )}
    </>
  );
}

function Shares({ shares }: Layout) {
  return (
    <Table columns={["Share", "Size", "Serving zones", "Holders"]}>
      {shares.map((share) => (
        <tr key={share.share}>
          <td>{share.share}</td>
          <td>{bytes(share.bytes)}</td>
          <td>{share.zones} of 3</td>
          <td>{share.holders.join(", ")}</td>
        </tr>
      ))}
    </Table>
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
      {copy.share && (
        <div>
          <small>
            Share {copy.share}
            {copy.is_page_member && ", does not vote"}
          </small>
        </div>
      )}
      {copy.detail && <small>{copy.detail}</small>}
    </li>
  );
}
