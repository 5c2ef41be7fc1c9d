# Runs in a bare Debian without a network: the manual's commands, then checks. $1 is PostgreSQL's major version.
source /downloads/common.sh
major=$1

query() { runuser -u postgres -- psql --cluster "$major/demo" -Atc "$1"; }

SECONDS=0
source manual-1.sh >manual.log
echo "from apt install to the first answered query: $SECONDS s, without the downloads"
test -z "$(type -p cc gcc clang rustc || true)"

six_are_healthy() { [ "$(query "SELECT count(*) FROM quorum.segments WHERE state = 'streaming'")" = 6 ]; }
eventually six_are_healthy
query 'SELECT node, az, state FROM quorum.segments'
query 'CREATE TABLE t AS SELECT generate_series(1, 10000) n' >/dev/null
pg_ctlcluster "$major" demo restart
query 'SELECT quorum.drop_cache()' >/dev/null
test "$(query 'SELECT sum(n) FROM t')" = 50005000
pg_ctlcluster "$major" demo stop

source databases.sh

systemctl enable --now quorumd@example
eventually quorumctl --nodes 127.0.0.1:7110 node status >status.log 2>&1
zgrep -q pg_upgrade /usr/share/man/man1/quorumctl-volume-upgrade.1.gz
for program in quorumd quorum-supervisor quorum-gateway; do
    zgrep -q listen "/usr/share/man/man1/$program.1.gz"
done
source /usr/share/bash-completion/completions/quorumctl
complete -p quorumctl >/dev/null

dpkg --purge pg-quorum-{node,client,supervisor,gateway} "postgresql-$major-pg-quorum" >purge.log
test ! -e /etc/quorumd
test ! -e /var/lib/quorum-gateway
test -s /var/lib/quorum-supervisor/keys/admin.token
test -d /var/lib/quorumd/embedded/az1-1/data/segments
