# Runs in a bare Debian 12 that also has the files of PostgreSQL 18: in, undone, upgraded, to another region, deleted, back, and out,
# with one URI and one ledger. The second time, the supervisor is killed in each operation.
source /downloads/common.sh

apt install ./*.deb >install.log 2>&1
dpkg --force-depends --install 18/*.deb >>install.log 2>&1

pki=/etc/pg_quorum/pki
install -d /etc/pg_quorum
install -d -o quorumd /var/lib/archive
quorumctl pki init --dir $pki >pki.log
install -m 644 $pki/{ca.pem,token.pub} /etc/quorumd
declare -A nodes=([east]=$(seq -s, -f 127.0.0.1:%g 7100 7105) [west]=$(seq -s, -f 127.0.0.1:%g 7200 7205))
for region in east west; do
    zone=0
    for address in ${nodes[$region]//,/ }; do
        node=$region-${address#*:}
        quorumctl pki node --dir $pki --name $node --host 127.0.0.1 >>pki.log
        install -o quorumd -m 600 $pki/$node.{pem,key} /etc/quorumd
        cat >/etc/quorumd/$node.toml <<END
az = "az$((zone++ / 2))"
listen = "$address"
data = "/var/lib/quorumd/$node"
archive = "/var/lib/archive"
tls_ca = "/etc/quorumd/ca.pem"
tls_cert = "/etc/quorumd/$node.pem"
tls_key = "/etc/quorumd/$node.key"
token_key = "/etc/quorumd/token.pub"
END
        systemctl enable --now quorumd@$node
    done
done

# Each region gets a copy of the units and their settings, with its own directories and ports.
start_region() {
    local region=$1 other=$2 digit=$3 daemon
    local own="s,\(/default/\|/var/lib/\|StateDirectory=\)quorum-,\1$region-,"
    for daemon in supervisor gateway; do
        sed "$own" /lib/systemd/system/quorum-$daemon.service >/lib/systemd/system/$region-$daemon.service
        sed "$own; s/:7180/:718$digit/; s/:7432/:743$digit/" /etc/default/quorum-$daemon >/etc/default/$region-$daemon
    done
    cat >>/etc/default/$region-supervisor <<END
QUORUM_SUPERVISOR_NODES=${nodes[$region]}
QUORUM_SUPERVISOR_AUTHORITY=$pki
QUORUM_SUPERVISOR_REGION=$other=${nodes[$other]}
QUORUM_SUPERVISOR_COMPUTE_PORTS=2${digit}000-2${digit}999
END
    systemctl enable --now $region-supervisor $region-gateway
}
start_region east west 1
start_region west east 2
east() { quorumctl database "$@" --supervisor http://127.0.0.1:7181 --admin-token $pki/supervisor/admin.token; }
west() { quorumctl database "$@" --supervisor http://127.0.0.1:7182 --admin-token $pki/supervisor/admin.token; }

ask() { psql -XAtqwc "$2" "$1"; }
shows() { [[ $($1 show $name 2>&1) =~ $2 ]]; }

# The arguments are a region, a pattern for the step in which to kill its supervisor, and the command.
operate() {
    local region=$1 step=$2
    $region "${@:3}" >>operations.log 2>&1 &
    local command=$!
    if $kills; then
        until shows $region "$step"; do kill -0 $command; done
        kill -9 "$(<$region-supervisor.pid)"
        eventually test ! -e "/proc/$(<$region-supervisor.pid)"
        systemctl start $region-supervisor
    fi
    wait $command
}

has_grown() { (($(wc -l <acknowledged) >= $1)); }
under_load() {
    local target=$1
    touch loading
    while [ -e loading ]; do
        ask "$target" 'INSERT INTO ledger DEFAULT VALUES RETURNING id' >>acknowledged 2>>load.log || sleep 0.2
    done &
    local load=$!
    eventually has_grown $(($(wc -l <acknowledged) + 10))
    "${@:2}"
    eventually has_grown $(($(wc -l <acknowledged) + 10))
    rm loading
    wait $load
}

# A sequence that has fallen behind would acknowledge a number twice.
check() {
    ask "$1" 'SELECT id FROM ledger' | sort >present
    test -z "$(sort acknowledged | comm -23 - present)"
}

# Prints the URI of an empty database on a stock server, for a role with these attributes.
stock() {
    local major=$1 port=$2 attributes=$3 bin=/usr/lib/postgresql/$1/bin data=/var/lib/postgresql/stock-$2
    runuser -u postgres -- $bin/initdb --no-sync --auth-local=trust --auth-host=scram-sha-256 --locale=C.UTF-8 $data >>stock.log
    runuser -u postgres -- $bin/pg_ctl start -D $data -l $data/log -o "-p $port -c wal_level=logical" >>stock.log
    runuser -u postgres -- psql -Xq -h /var/run/postgresql -p $port -c "CREATE ROLE tenant LOGIN PASSWORD 'secret' $attributes" \
        -c 'CREATE DATABASE shop OWNER tenant' >>stock.log 2>&1
    echo "postgresql://tenant:secret@127.0.0.1:$port/shop"
}

change_regions() {
    operate west restor follow $name
    operate west exchanging switchover $name
}

live() {
    name=$1 kills=$2
    local source=$(stock 15 "$3" REPLICATION) target=$(stock 18 $(($3 + 1)) SUPERUSER) uri before
    : >acknowledged
    ask "$source" 'CREATE TABLE ledger (id serial PRIMARY KEY); CREATE TABLE filler AS SELECT generate_series(1, 1000000) n'
    under_load "$source" operate east 'copying the' import $name --from "$source" --follow --postgres 15
    operate east 'copying sequences|comparing|trying the new' cutover $name
    uri=$(east uri $name)
    uri=${uri/127.0.0.1:7431/127.0.0.1:7431,127.0.0.1:7432}
    check "$uri"

    under_load "$uri" true
    before=$(ask "$uri" 'SELECT clock_timestamp()')
    ask "$uri" 'DROP TABLE ledger'
    operate east 'trying the new' restore $name --time "$before" --keep 0 --yes
    check "$uri"

    under_load "$uri" operate east pg_upgrade upgrade $name --to 18 --keep 0 --yes
    [[ $(ask "$uri" 'SHOW server_version') == 18.* ]]
    check "$uri"

    under_load "$uri" change_regions
    eventually shows east 'role +follower'
    check "$uri"

    east delete $name --yes >>operations.log 2>&1
    under_load "$uri" true
    west delete $name --yes >>operations.log 2>&1
    operate west 'trying the new' undelete $name --yes
    under_load "$uri" true
    check "$uri"

    operate west 'copying the' export $name --to "$target"
    check "$target"
    echo "all $(wc -l <acknowledged) acknowledged commits have come through; kills: $kills"
}

live shop false 5501
live blog true 5503
