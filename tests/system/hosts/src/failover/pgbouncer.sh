# `pgbouncer.sh HOST PORT` logs in through PgBouncer, and prints how its first connection to the server ended.
cd "$(mktemp -d -p .)" || exit
cat >config <<END
[databases]
db = host=$1 port=$2 user=test
[pgbouncer]
listen_addr = 127.0.0.1
unix_socket_dir =
auth_type = any
server_tls_sslmode = disable
END
[ "$(id -u)" = 0 ] && user=--user=nobody
pgbouncer $user config 2>log &
pooler=$!
until grep -qs "process up" log; do sleep 0.1; done
psql -U test -h 127.0.0.1 -p 6432 db >/dev/null 2>&1 &
until grep -m 1 -E "served|closing because" log; do sleep 0.1; done
kill -KILL $pooler
wait
