# `proxy.sh nginx|haproxy HOST:PORT` fetches a page through that proxy.
cd "$(mktemp -d -p .)" || exit
if [ "$1" = nginx ]; then
  echo "daemon off; master_process off; pid pid; events {}
    http { access_log off; server { listen unix:$PWD/socket; location / { proxy_pass http://$2; } } }" >config
  nginx -p "$PWD" -e stderr -c config &
else
  printf 'listen web\n bind %s/socket\n server only %s\n' "$PWD" "$2" >config
  haproxy -q -f config &
fi
until ss -xlH | grep -q "$PWD/socket" && [ -S socket ]; do sleep 0.1; done
curl -sS --unix-socket socket http://proxy/
kill $!
wait
