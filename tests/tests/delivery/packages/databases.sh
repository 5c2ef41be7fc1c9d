# A part of in_bare_system.sh: the manual's commands for databases, then a load, a branch, a sleep, a wake and a restore.
source manual-2.sh >databases.log
uri_from() { quorumctl database "$@" 2>>uris.log; }
ask() { psql -XAtqwc "$2" "$1"; }
sleeps() { [[ $(quorumctl --json database show "$1") == *'"sleeping"'* ]]; }
no_compute_runs() { ! grep -qsE '^[0-9]+ \((postgres|quorum-agent)\) [^Z]' /proc/[0-9]*/stat; }
history='SELECT count(*), sum(delta) FROM pgbench_history'

shop=$(grep -Pom1 'postgresql://\S+' databases.log)
pgbench -iq "$shop" 2>pgbench.log
pgbench -c 4 -t 50 "$shop" >>pgbench.log 2>&1
loaded=$(ask "$shop" "$history")
test "${loaded%|*}" = 200
echo "created and loaded: $loaded"

account=$(ask "$shop" "CREATE TEMP TABLE u (name text); COPY u FROM PROGRAM 'id -un'; TABLE u")
[[ $account == quorum-????????-* ]]
for secret in /var/lib/quorum-supervisor/{keys/admin.token,gateway.token} /var/lib/{quorumd/embedded,quorum-gateway}; do
    test -e "$secret"
    runuser -u "$account" -- test ! -r "$secret"
done

# Debian 12's PgBouncer cannot keep track of prepared statements.
apt-get install --yes pgbouncer >pgbouncer.log 2>&1
pgbench -n -S -c 20 -t 20 -M "$( ((major > 15)) && echo prepared || echo extended)" "$(uri_from uri shop --pooled)" >>pgbench.log 2>&1
echo "pooled by $(pgbouncer --version | sed -n 1p)"

staging=$(uri_from branch shop staging --sleep-after 1s)
test "$(ask "$staging" "$history")" = "$loaded"
ask "$staging" 'TRUNCATE pgbench_history'
test "$(ask "$shop" "$history")" = "$loaded"
echo 'branched'

started=$(ask "$shop" 'SELECT pg_postmaster_start_time()')
systemctl stop quorum-supervisor
dpkg --install pg-quorum-supervisor_*.deb >reinstall.log
systemctl start quorum-supervisor
test "$(ask "$shop" 'SELECT pg_postmaster_start_time()')" = "$started"
echo 'replaced the supervisor beside a running compute'

before=$(ask "$shop" 'SELECT now()')
ask "$shop" 'DELETE FROM pgbench_history'
quorumctl database set shop --sleep-after 1s >set.log
eventually sleeps shop
eventually no_compute_runs
test "$(ask "$shop" "$history")" = '0|'
echo 'slept and woke'

restored=$(uri_from branch shop restored --time "$before" --sleep-after never)
test "$(ask "$restored" "$history")" = "$loaded"
echo "restored to $before"

systemctl stop quorum-gateway quorum-supervisor quorum-computes
eventually no_compute_runs
systemctl start quorum-supervisor quorum-gateway
test "$(ask "$restored" "$history")" = "$loaded"
systemctl stop quorum-gateway quorum-supervisor quorum-computes
echo 'stopped and started all units'
