#!/bin/sh
# Runs PostgreSQL with its data in $PGDATA, which is created at the first start.
set -eu

# Debian and Ubuntu keep the server's programs off the PATH.
if ! command -v initdb >/dev/null; then
  PATH=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1):$PATH
fi

# The folder gets its name only when it is complete, so an interrupted first start can be repeated.
if [ ! -d "$PGDATA" ]; then
  rm -rf "$PGDATA.new"
  initdb --pgdata "$PGDATA.new" --username "$PGUSER" --auth trust --encoding UTF8 --no-locale --no-sync >/dev/null
  mv "$PGDATA.new" "$PGDATA"
fi

# No Unix socket: all copies would want the same file.
exec postgres -c unix_socket_directories=
