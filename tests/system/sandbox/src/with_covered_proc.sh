#!/bin/sh
# with_covered_proc.sh APPSWITCH: try sandboxes in a mount namespace that covers a part of /proc, as containers do.
mount --bind /dev/null /proc/uptime || exit
run="setpriv --inh-caps=-all --ambient-caps=-all $1 run --sandbox"
$run -- echo UNPROTECTED
APPSWITCH_WITHOUT=launcher $run -- echo UNPROTECTED
$run --share-processes -- sh -c "test -e /proc/$$ && ! kill -0 $$ && echo by the option"
APPSWITCH_SHARE_PROCESSES=1 $run -- echo by the variable
