#!/bin/sh
# first_example.sh APPSWITCH: call a server by its name, then try a sandbox.  It runs inside a container.
set -e
mkdir /tmp/home /tmp/project
cd /tmp/project
export HOME=/tmp/home
"$1" run -- true
"$1" run --name web --hostname=web-1 -- httpd -f -h /www &
"$1" run --wait-for web -- curl -sS http://web/
"$1" stop web
[ "$(id -u)" != 0 ] || { chown www .; user=--user=www; }
"$1" run $user --sandbox --share-processes --egress-allow none -- sh -c 'test ! -e /www/index.html && echo confined'
