#!/bin/sh
# What the deb and the rpm do when they are installed or upgraded, and before they are removed. It starts no switch.
set -e
appswitch() { env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin /usr/bin/appswitch "$@"; }
is_up() { appswitch status >/dev/null 2>&1; }
has_systemd() { [ -d /run/systemd/system ]; }

case $1 in
  installed)
    getent group appswitch >/dev/null || groupadd --system appswitch
    if has_systemd; then systemctl daemon-reload || true; fi
    if is_up; then
      appswitch up --upgrade --keep-settings ||
        echo 'The old switch keeps running. Fix the error above, then run: appswitch up --upgrade' >&2
    fi
    ;;
  apparmor)
    appswitch apparmor "$2" || true
    ;;
  removing)
    if has_systemd; then systemctl stop appswitch.service || true; fi
    if is_up; then appswitch down --abandon || true; fi
    ;;
esac
