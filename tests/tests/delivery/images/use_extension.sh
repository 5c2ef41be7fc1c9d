# Runs in a derived compute image, with the storage node's program in /mnt.
cd "$(mktemp -d)"
/mnt/quorumd --embedded --dir nodes >&2 &
initdb --no-sync --locale=en_US.UTF-8 data >&2
cat >>data/postgresql.conf <<END
shared_preload_libraries = pg_quorum
pg_quorum.nodes = '$(seq -s, -f 127.0.0.1:%g 7100 7105)'
END
pg_ctl --pgdata=data --timeout=300 start >&2
psql --quiet --no-align --tuples-only --set=ON_ERROR_STOP=1 <<END
CREATE EXTENSION pg_quorum;
CREATE EXTENSION hypopg;
CREATE TABLE numbers AS SELECT generate_series(1, 1000) AS n;
SELECT count(*) || ' segments' FROM quorum.segments;
SELECT count(*) || ' index' FROM hypopg_create_index('CREATE INDEX ON numbers (n)');
END
pg_ctl --pgdata=data --timeout=300 stop >&2
kill $!
