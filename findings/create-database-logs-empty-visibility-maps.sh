#!/usr/bin/env bash
# CREATE DATABASE with its default strategy, wal_log, copies the template's visibility maps, but logs them without their bits.
#
# RelationCopyStorageUsingBuffer (bufmgr.c) logs the pages of every fork as standard pages, whose space between pd_lower and
# pd_upper is left out. In a visibility map, that space is the whole content. So after a crash, and on every standby, no page of
# the new database is all-visible. Results stay correct, but index-only scans read the heap.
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
query() { "$bin/psql" -XAtq -h "$folder" -U postgres -d "$1" -c "$2"; }
visible_pages() { query copied "SELECT all_visible FROM pg_visibility_map_summary('pg_proc')"; }
trap 'control stop -m immediate || true; rm -rf "$folder"' EXIT

"${as_user[@]}" "$bin/initdb" --auth=trust --no-sync --locale=C -U postgres -D data >/dev/null
control start
query postgres 'CREATE DATABASE copied'
query copied 'CREATE EXTENSION pg_visibility'
before=$(visible_pages)
control restart -m immediate
after=$(visible_pages)
echo "all-visible pages of pg_proc: $before before the crash, $after after it"
if [ "$before" = 0 ] || [ "$after" != 0 ]; then
    echo 'not as described above' >&2
    exit 1
fi
