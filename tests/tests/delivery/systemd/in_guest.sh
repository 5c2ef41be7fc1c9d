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
    [ "$(cat "$group/cpu.max" "$group/../memory.max")" = $'50000 100000\n1073741824' ]
}

systemctl --version | sed -n 1p
dpkg --install ./*.deb >install.log
systemctl enable --now quorumd-embedded
source manual.sh >manual.log
shop=$(grep -Pom1 'postgresql://\S+' manual.log)
quorumctl database set shop --cpu 0.25:0.5 --memory 256MB:1GB --sleep-after never >set.log
ask 'CREATE TABLE t AS SELECT generate_series(1, 1000) n'
eventually has_limits

source script.sh
test "$(ask 'SELECT sum(n) FROM t')" = 500500
echo 'all checks have passed'
