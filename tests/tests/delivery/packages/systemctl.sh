# systemd does not run in the bare system. This stand-in runs the commands of units with their users and environments.
systemctl() {
    local action=start_unit unit
    [ "$1" != stop ] || action=stop_unit
    for unit in "${@:2}"; do
        [ "$unit" = --now ] || (load_environment; $action)
    done
}

setting() { sed -n "s/%i/${unit#*@}/g; s/^$1=//p" "/lib/systemd/system/${unit/@*/@}.service"; }

load_environment() {
    set -a
    eval "$(setting Environment; cat /dev/null $(setting EnvironmentFile))"
    set +a
}

start_unit() {
    local user=$(setting User) state=$(setting StateDirectory)
    local address=${QUORUM_SUPERVISOR_LISTEN:-${QUORUM_GATEWAY_LISTEN:-}}
    [ -z "$state" ] || install -d -o "$user" -m "$(setting StateDirectoryMode)" "/var/lib/$state"
    if [ "$(setting Type)" = notify ]; then
        export NOTIFY_SOCKET=/run/$unit.notify
        rm -f "$NOTIFY_SOCKET"
        perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(Type => SOCK_DGRAM, Local => $ENV{NOTIFY_SOCKET})->recv($_, 99); print' \
            >"$unit.notified" &
        eventually test -S "$NOTIFY_SOCKET"
    fi
    setpriv --reuid "${user:-root}" --regid "${user:-root}" --init-groups --no-new-privs $(setting ExecStart) >>"$unit.log" 2>&1 &
    echo $! >"$unit.pid"
    [ -z "${NOTIFY_SOCKET:-}" ] || eventually grep -q READY=1 "$unit.notified"
    [ -z "$address" ] || eventually bash -c ": </dev/tcp/${address/://}" 2>/dev/null
}

stop_unit() {
    eval "$(setting ExecStop | sed 's/^-\(.*\)/\1 || true/')" >>"$unit.log" 2>&1
    if [ -e "$unit.pid" ]; then
        kill "$(<"$unit.pid")"
        eventually test ! -e "/proc/$(<"$unit.pid")"
        rm "$unit.pid"
    fi
}
