#!/usr/bin/env bash
# pg_upgrade from PostgreSQL 15.20 to 18.6 passes all of its checks, and then fails on any table that 15.20 has created:
#
#   ERROR:  unrecognized parameter "pg_attver"
#
# 15.20 keeps a version for each column in pg_attribute.attoptions. 18.6 was released earlier: its pg_dump takes the
# version for a user's option, and its server refuses that option. Both were the current packages of Debian 12 and of
# Debian unstable in December 2026.
#
# Usage: pg-upgrade-from-15.20-to-18.6.sh [BINDIR_OF_15.20 [BINDIR_OF_18.6]]. The defaults are where
# `cargo xtask up --postgres 18` puts the stock servers on Debian 12. Fails if they do not behave as described.
set -euo pipefail

old=${1:-/usr/lib/postgresql/15/bin}
new=${2:-/var/cache/pg_quorum/postgres-18/usr/lib/postgresql/18/bin}

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

# PostgreSQL refuses to run as root.
as_user=()
if [ "$(id -u)" = 0 ]; then
    as_user=(setpriv --reuid=nobody --regid=nogroup --clear-groups)
    chown nobody:nogroup .
fi

"$old/postgres" --version
"$new/postgres" --version
"${as_user[@]}" "$old/initdb" --auth=trust --no-sync --locale=C --data-checksums old >/dev/null
"${as_user[@]}" "$new/initdb" --auth=trust --no-sync --locale=C new >/dev/null
"${as_user[@]}" "$old/pg_ctl" start -s -D old -l old.log -o "-c listen_addresses= -k $folder"
"${as_user[@]}" "$old/psql" -Xq -h "$folder" -c 'CREATE TABLE t (n int)' postgres || true
"${as_user[@]}" "$old/pg_ctl" stop -s -D old
if "${as_user[@]}" "$new/pg_upgrade" --no-sync -b "$old" -d old -D new >output 2>&1 ||
    ! grep -ho 'ERROR:  unrecognized parameter "pg_attver"' new/pg_upgrade_output.d/*/log/pg_upgrade_dump_*.log; then
    cat output
    echo 'not as described above' >&2
    exit 1
fi
