# The start of each script for a bare Debian.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2; tail -n 10 /downloads/*.log /var/log/postgresql/* >&2' ERR
cd /downloads
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8
echo 'APT::Get::Assume-Yes "true"; APT::Install-Recommends "false";' >/etc/apt/apt.conf.d/unattended
echo '127.0.0.1 localhost' >/etc/hosts

source systemctl.sh

eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.2
    done
}
