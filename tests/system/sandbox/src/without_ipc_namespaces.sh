#!/bin/sh
# without_ipc_namespaces.sh APPSWITCH: try a sandbox in a user namespace, whose limits this script may change.
echo 0 >/proc/sys/user/max_ipc_namespaces || exit
appswitch="setpriv --inh-caps=-all --ambient-caps=-all $1"
mkdir project && cd project || exit
$appswitch up --workers 1
$appswitch run --sandbox -- true
APPSWITCH_WITHOUT=launcher $appswitch run --sandbox -- true
XDG_STATE_HOME=/usr $appswitch doctor
$appswitch down --force
