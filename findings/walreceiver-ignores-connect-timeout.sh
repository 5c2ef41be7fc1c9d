#!/usr/bin/env bash
# A standby of PostgreSQL 15.18 ignores connect_timeout in primary_conninfo, and so does not try its second host while the
# first one is slow to answer.
#
# Several hosts with target_session_attrs=read-write are the usual way to let a standby follow a failover. psql, given the
# same string, leaves a slow first host after connect_timeout. The walreceiver connects through libpq's asynchronous
# interface, which leaves timeouts to its caller, and has none. wal_receiver_timeout does not apply either. With a first host
# that takes 12 seconds to say that it is not the primary, and both timeouts at 2 seconds:
#
#   psql reaches the second host after 2 s
#   the standby streams from it after 12 s
#
# Requires Debian 12 with the libraries on which its packages postgresql-15 and postgresql-client-15 depend. Unpacks and runs
# everything in a temporary directory, which is removed at the end. Fails if the server does not behave as described.
set -euo pipefail

readonly VERSION=15.18-0+deb12u1

folder=$(mktemp -d)
bin=$folder/root/usr/lib/postgresql/15/bin
as_user=()
clean_up() {
    for name in standby slow primary; do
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
for name in slow standby; do
    cp -a run/primary "run/$name"
    "${as_user[@]}" touch "run/$name/standby.signal"
done

start() { # name, then settings
    local name=$1
    shift
    printf '%s\n' "listen_addresses = ''" "unix_socket_directories = '$folder/run'" "fsync = off" "$@" \
        >>"run/$name/postgresql.conf"
    "${as_user[@]}" "$bin/pg_ctl" start -s -D "run/$name" -l "run/$name.log"
}

conninfo="host=$folder/run,$folder/run port=5001,5002 user=postgres target_session_attrs=read-write connect_timeout=2"
start slow "port = 5001" "pre_auth_delay = 12"
start primary "port = 5002"

SECONDS=0
"$bin/psql" -XqAt "$conninfo" -c ''
by_psql=$SECONDS

SECONDS=0
start standby "port = 5003" "primary_conninfo = '$conninfo'" "wal_receiver_timeout = 2s"
until grep -q 'started streaming' run/standby.log || ((SECONDS > 60)); do sleep 0.2; done
by_standby=$SECONDS

echo "psql reaches the second host after $by_psql s"
echo "the standby streams from it after $by_standby s"
if ((by_psql > 6 || by_standby < 12 || by_standby > 60)); then
    echo "not as described" >&2
    exit 1
fi
