# A task that checks the PostgreSQL database in its volume, reports the result, and then runs pgbench until it is killed.
# Variables: REPORT (a file outside the volume), SCALE (of pgbench), CHECKPOINT_EVERY (seconds).
set -eu
trap 'echo "$STARLING_NODE failed" >>"$REPORT"' EXIT
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
export PGDATA=$STARLING_VOLUME_DB/pg PGHOST=$PWD PGUSER=test PGDATABASE=postgres

new=
if [ ! -d "$PGDATA" ]; then
    new=yes
    initdb --no-sync --data-checksums --username test --auth trust
fi
# All nodes share one machine, where the killed server's process ID may still exist.
rm -f "$PGDATA/postmaster.pid"
postgres -k "$PGHOST" -h '' -c max_wal_size=128MB -c min_wal_size=32MB -c dynamic_shared_memory_type=mmap &
until pg_isready --quiet; do
    kill -0 $!
    sleep 0.1
done
if [ "$new" ]; then
    pgbench --initialize --quiet --scale "$SCALE"
else
    pg_amcheck --install-missing --heapallindexed --parent-check
fi

# Each transaction adds the same amount to an account, a teller, a branch and the history.
sums=$(psql -Atc 'select count(distinct sum) from (
    select sum(abalance) from pgbench_accounts union all select sum(tbalance) from pgbench_tellers union all
    select sum(bbalance) from pgbench_branches union all select coalesce(sum(delta), 0) from pgbench_history) sums')
[ "$sums" = 1 ]
echo "$STARLING_NODE ok $(psql -Atc 'select count(*) from pgbench_history')" >>"$REPORT"
trap - EXIT

while sleep "$CHECKPOINT_EVERY"; do echo 'checkpoint;'; done | psql --quiet &
exec pgbench --no-vacuum --client 4 --time 100000
