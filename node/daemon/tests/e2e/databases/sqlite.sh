# A task that checks the SQLite database in its volume, reports the result, and then writes to it until it is killed.
# Variables: REPORT (a file outside the volume).
set -eu
trap 'echo "$STARLING_NODE failed" >>"$REPORT"' EXIT
db=$STARLING_VOLUME_DB/app.db

[ -e "$db" ] || sqlite3 -bail "$db" '
    pragma journal_mode = wal;
    create table item (id integer primary key, changes integer, data blob);
    create index item_data on item (data);
    insert into item select value, 0, randomblob(300) from generate_series(0, 49999);
    create table total (changes integer);
    insert into total values (0);'

[ "$(sqlite3 "$db" 'pragma integrity_check')" = ok ]
changes=$(sqlite3 "$db" 'select changes from total where changes = (select sum(changes) from item)')
[ "$changes" ]
echo "$STARLING_NODE ok $changes" >>"$REPORT"
trap - EXIT

yes 'begin;
    update item set changes = changes + 1, data = randomblob(300) where id = (select abs(random()) % 50000);
    update total set changes = changes + 1;
    commit;' | sqlite3 -bail -cmd 'pragma synchronous = normal' "$db"
