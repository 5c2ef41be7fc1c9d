#!/usr/bin/env bash
# A rollback corrupts a table's indexes if the transaction has moved the table to another tablespace, and then changed its rows.
#
# ALTER TABLE ... SET TABLESPACE copies the table to a new file, but its indexes keep theirs. A rollback goes back to the old file.
# - After an INSERT, the indexes keep entries for places that only the new file had. A scan fails with "could not read block".
#   Once later rows fill these places, it returns rows that do not match its condition.
# - A TRUNCATE empties the indexes in place, because the table's file is new (ExecuteTruncateGuts, tablecmds.c). They stay empty.
# A REINDEX TABLE directly after the move prevents both.
#
# Seen with PostgreSQL 15.20, and apart from the wording of the error with 17.12 and 18.6:
#   after INSERT: ERROR:  could not read block 3 in file "base/5/16385": read only 0 of 8192 bytes
#   after more rows: v = 777 finds 5777
#   after TRUNCATE: 100 rows in the table, 0 in the index
#
# Takes the directory of PostgreSQL's programs, by default that of Debian's postgresql-15. Runs in a temporary directory, which
# is removed at the end. Fails if the server does not behave as described.
set -euo pipefail

bin=${1:-/usr/lib/postgresql/15/bin}
folder=$(mktemp -d)
cd "$folder"

# PostgreSQL refuses to run as root.
as_user=()
if [ "$(id -u)" = 0 ]; then
    as_user=(setpriv --reuid=nobody --regid=nogroup --clear-groups)
    chown nobody:nogroup .
fi
control() { "${as_user[@]}" "$bin/pg_ctl" --silent -D data -l log -o "-h '' -k $folder -c autovacuum=off -F" "$@"; }
query() { "$bin/psql" -XAtq -h "$folder" -U postgres -c "$1" 2>&1; }
by_index() { query "SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_indexonlyscan = off; $1"; }
move_and_roll_back() {
    query "CREATE TABLE $1 AS SELECT generate_series(1, 100) AS v; CREATE INDEX ON $1 (v)"
    query "BEGIN; ALTER TABLE $1 SET TABLESPACE other; $2; ROLLBACK"
}
trap 'control stop -m immediate || true; rm -rf "$folder"' EXIT

"${as_user[@]}" "$bin/initdb" --auth=trust --no-sync --locale=C -U postgres -D data >/dev/null
"${as_user[@]}" mkdir other
control start
query "CREATE TABLESPACE other LOCATION '$folder/other'"
query 'SHOW server_version'

move_and_roll_back filled 'INSERT INTO filled SELECT generate_series(101, 1000)'
error=$(by_index 'SELECT v FROM filled WHERE v = 777' || true)
query 'INSERT INTO filled SELECT generate_series(5101, 6000)'
found=$(by_index 'SELECT v FROM filled WHERE v = 777')

move_and_roll_back emptied 'TRUNCATE emptied'
in_table=$(query 'SELECT count(v + 0) FROM emptied')
in_index=$(by_index 'SELECT count(*) FROM emptied WHERE v > 0')

echo "after INSERT: $error"
echo "after more rows: v = 777 finds $found"
echo "after TRUNCATE: $in_table rows in the table, $in_index in the index"
if [[ "$error" != *'could not read block'* || "$found $in_table $in_index" != '5777 100 0' ]]; then
    echo 'not as described above' >&2
    exit 1
fi
