#!/usr/bin/env bash
# A new standby of PostgreSQL 15.18 does not show a commit that it has itself confirmed with synchronous_commit = remote_apply,
# if that commit was already waiting when the standby's base backup began.
#
# This happens when a lost synchronous standby is replaced. The commit's record is before the backup's checkpoint, so the standby
# never replays it, and the checkpoint lists the transaction as running. The standby finds it committed in pg_xact, but leaves
# the upper limit of its snapshots below it. The row appears with the next commit on the primary at the latest:
#
#   after the commit has returned: primary 1, standby 0
#   after another commit: standby 1
#
# Requires Debian 12 with the libraries on which its packages postgresql-15 and postgresql-client-15 depend. Unpacks and runs
# everything in a temporary directory, which is removed at the end. Fails if the server does not behave as described.
set -euo pipefail

readonly VERSION=15.18-0+deb12u1

folder=$(mktemp -d)
bin=$folder/root/usr/lib/postgresql/15/bin
as_user=()
clean_up() {
    for name in standby primary; do
        "${as_user[@]}" "$bin/pg_ctl" stop -s -m immediate -D "$folder/run/$name" 2>/dev/null || true
    done
    rm -rf "$folder"
}
trap clean_up EXIT
chmod 755 "$folder"
cd "$folder"

# PostgreSQL refuses to run as root.
mkdir run packages
if [ "$(id -u)" = 0 ]; then
    as_user=(setpriv --reuid=nobody --regid=nogroup --clear-groups)
    chown nobody:nogroup run
fi
(cd packages && apt-get download -q "postgresql-15=$VERSION" "postgresql-client-15=$VERSION" 2>/dev/null >&2)
for package in packages/*.deb; do dpkg-deb --extract "$package" root; done
"${as_user[@]}" "$bin/initdb" -U postgres --auth=trust --no-sync --locale=C -L "$folder/root/usr/share/postgresql/15" \
    -D run/primary >/dev/null
printf '%s\n' "listen_addresses = ''" "unix_socket_directories = '$folder/run'" "fsync = off" "autovacuum = off" \
    "synchronous_standby_names = 'walreceiver'" "synchronous_commit = remote_apply" >>run/primary/postgresql.conf
export PGHOST=$folder/run PGUSER=postgres

start() { "${as_user[@]}" "$bin/pg_ctl" start -s -D "run/$1" -l "run/$1.log" -o "-p $2"; }
on_primary() { "$bin/psql" -XqAt -p 5001 -c "$1"; }
on_standby() { "$bin/psql" -XqAt -p 5002 -c "$1"; }

start primary 5001
on_primary 'SET synchronous_commit = local; CREATE TABLE t (a int)'
on_primary 'INSERT INTO t VALUES (1)' &
until [ "$(on_primary "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")" = 1 ]; do sleep 0.1; done
"${as_user[@]}" "$bin/pg_basebackup" -p 5001 --checkpoint=fast --no-sync --write-recovery-conf -D run/standby
start standby 5002
wait $!

count='SELECT count(*) FROM t'
first="primary $(on_primary "$count"), standby $(on_standby "$count")"
on_primary 'CREATE TABLE other ()'
later="standby $(on_standby "$count")"

echo "after the commit has returned: $first"
echo "after another commit: $later"
if [ "$first; $later" != "primary 1, standby 0; standby 1" ]; then
    echo "not as described" >&2
    exit 1
fi
