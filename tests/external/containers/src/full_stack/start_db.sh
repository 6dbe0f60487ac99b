# What PostgreSQL's own image does, with the host's programs.
set -e
cd /usr/lib/postgresql/*/bin
if [ ! -d /tmp/data ]; then
  ./initdb --no-sync -U app /tmp/data
  echo "host all all all trust" >>/tmp/data/pg_hba.conf
fi
exec ./postgres -D /tmp/data -k /tmp -h 0.0.0.0
