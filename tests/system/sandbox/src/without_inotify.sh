#!/bin/sh
# without_inotify.sh APPSWITCH: try a sandbox in a user namespace, whose limits this script may change.
echo 0 >/proc/sys/user/max_inotify_watches || exit
appswitch="setpriv --inh-caps=-all --ambient-caps=-all $1"
mkdir project && cd project && touch secret || exit
$appswitch up --workers 1
$appswitch run --sandbox --hide secret -- echo UNPROTECTED
echo 0 >/proc/sys/user/max_inotify_instances
$appswitch run --sandbox --hide secret -- echo UNPROTECTED
$appswitch down --force
