# Runs as a unit in the guest: installs the packages, creates a database with limits, and continues with script.sh.
exec >/dev/ttyS0 2>&1
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND"; journalctl --no-pager -n 60 -u "quorum-*"; systemd-cgls --no-pager' ERR
export HOME=/root DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8
cd /downloads
echo '127.0.0.1 localhost' >/etc/hosts

eventually() {
    local deadline=$((SECONDS + 120))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 1
    done
}
ask() { psql -XAtqwc "$1" "$shop"; }
started() { ask 'SELECT pg_postmaster_start_time()'; }
process_of() { systemctl show --value --property MainPID "$1"; }

# Whether the kernel applies the limits to a session.
has_limits() {
    local group
    group=/sys/fs/cgroup$(ask "SELECT pg_read_file('/proc/self/cgroup')" | sed -n 's/^0:://p')
    [ "$(cat "$group/cpu.max" "$group"/../{memory.max,memory.swap.max,pids.max})" = $'50000 100000\n1073741824\n0\n1024' ]
}

systemctl --version | sed -n 1p
dpkg --install ./*.deb >install.log
systemctl enable --now quorumd-embedded
source manual.sh >manual.log
shop=$(grep -Pom1 'postgresql://\S+' manual.log)
quorumctl database set shop --cpu 0.25:0.5 --memory 256MB:1GB --sleep-after never >set.log
ask 'CREATE TABLE t AS SELECT generate_series(1, 1000) n'
eventually has_limits
other=$(quorumctl database create other)
for attempt in "pg_ls_dir('$(ask 'SHOW data_directory')')" "pg_ls_dir('/var/lib/quorumd')" "pg_ls_dir('/var/lib/quorum-supervisor/keys')"; do
    [[ $(psql -XAtqwc "SELECT $attempt" "$other" 2>&1 || true) == *'Permission denied'* ]]
done
test "$(getent passwd | grep -c 'pg_quorum volume')" = 2
quorumctl database delete other --yes
test "$(getent passwd | grep -c 'pg_quorum volume')" = 1
echo 'each database has its own account'
test "$(psql -XAtqwc 'SELECT count(*) FROM t' "$(quorumctl database uri shop --pooled)")" = 1000
echo "PgBouncer runs in the gateway's sandbox"

source script.sh
test "$(ask 'SELECT sum(n) FROM t')" = 500500
echo 'all checks have passed'
