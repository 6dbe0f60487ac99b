#!/bin/sh
# What the deb and the rpm do when they are installed or upgraded, and before they are removed. It starts no switch.
set -e
appswitch() { env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin /usr/bin/appswitch "$@"; }
is_up() { appswitch status >/dev/null 2>&1; }
has_systemd() { [ -d /run/systemd/system ]; }

# warn_of_runtime ENGINE PATH...: warn of each file of the engine's settings, at or below a PATH, that names our runtime.
warn_of_runtime() {
  engine=$1
  shift
  grep -Rls --include='*.json' --include='*.conf' --include='*.toml' '^[^#]*/appswitch-runc' "$@" | while read -r file; do
    cat >&2 <<END
Warning: $engine still has the runtime appswitch, in $file.
Containers that use it will no longer start. If it is the default runtime, that includes every new container.
Delete the settings that name appswitch from that file, and have $engine read it again.
END
  done
}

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
    warn_of_runtime Docker /etc/docker/daemon.json
    warn_of_runtime Podman /etc/containers
    warn_of_runtime containerd /etc/containerd
    ;;
esac
