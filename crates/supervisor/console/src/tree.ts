// Orders databases so that branches follow their originals.

import type { Database } from "./api/messages";

export interface Row {
  database: Database;
  depth: number;
}

export const link = ({ name }: { name: string }) => `#/databases/${name}`;

/** Returns the branches of `root`, or all databases. A branch whose original was deleted is at the top level. */
export function tree(databases: Database[], root?: Database): Row[] {
  const volumes = new Set(databases.map(({ volume }) => volume));
  const parent = ({ origin }: Database) => (origin && volumes.has(origin.volume) ? origin.volume : undefined);
  const below = (volume: string | undefined, depth: number): Row[] =>
    databases
      .filter((database) => parent(database) === volume)
      .sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }))
      .flatMap((database) => [{ database, depth }, ...below(database.volume, depth + 1)]);
  return below(root?.volume, 0);
}
