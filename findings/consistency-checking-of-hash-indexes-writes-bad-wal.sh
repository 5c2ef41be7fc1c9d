#!/usr/bin/env bash
# With wal_consistency_checking, a VACUUM of a hash index beside inserts writes WAL records whose checksum is wrong.
#
# While hashbucketcleanup (hash.c) cleans an overflow page, it has only a pin on the bucket's first page, and registers that page
# with REGBUF_NO_IMAGE. XLogRecordAssemble (xloginsert.c) adds an image for the check all the same. If an insert changes the page
# between the checksum and the copy into the WAL buffers, the record is invalid. The server does not notice and goes on, but no
# reader of its WAL gets past that record. Without the setting, the same load leaves valid WAL.
#
# Seen with PostgreSQL 15.20 on two cores, where pg_waldump reports "incorrect resource manager data checksum in record at ...".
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
control() { "${as_user[@]}" "$bin/pg_ctl" --silent -D data -l log -o "-h '' -k $folder -c wal_keep_size=2GB -F" "$@"; }
query() { "$bin/psql" -XAtq -h "$folder" -U postgres -c "$1"; }
bench() { "$bin/pgbench" -n -h "$folder" -U postgres -T 2 "$@" postgres >/dev/null; }
trap 'control stop -m immediate || true; rm -rf "$folder"' EXIT

# Runs the load for two seconds with this setting, and prints pg_waldump's complaints about its WAL.
complaints() {
    export PGOPTIONS="-c wal_consistency_checking=$1"
    query 'CREATE TABLE t (id int PRIMARY KEY, kind int, changes int); CREATE INDEX ON t USING hash (kind)'
    query 'CREATE INDEX ON t (changes); INSERT INTO t SELECT id, 0, 0 FROM generate_series(1, 3000) id'
    start=$(query 'SELECT pg_current_wal_insert_lsn()')
    bench -f update.sql &
    bench -f vacuum.sql
    wait
    query 'DROP TABLE t'
    "$bin/pg_waldump" --quiet -p data/pg_wal -s "$start" -e "$(query 'SELECT pg_current_wal_flush_lsn()')" 2>&1 || true
}

"${as_user[@]}" "$bin/initdb" --auth=trust --no-sync --locale=C -U postgres -D data >/dev/null
control start
"$bin/postgres" --version
printf '%s\n' '\set id random(1, 3000)' 'UPDATE t SET changes = changes + 1 WHERE id = :id' >update.sql
echo 'VACUUM (INDEX_CLEANUP on) t' >vacuum.sql
without=$(complaints '')
for _ in $(seq 20); do
    with=$(complaints hash)
    [ -z "$with" ] || break
done
echo "without the setting: ${without:-valid WAL}"
echo "with it: ${with:-valid WAL}"
if [ -n "$without" ] || [[ $with != *'incorrect resource manager data checksum'* ]]; then
    echo 'not as described above' >&2
    exit 1
fi
