#!/usr/bin/env bash
# Install the Debian packages named on the command line, or those of `make test` (--for-quick-tests) or of all
# tests (--for-tests).
#
# Only missing packages are installed, and only as root or through passwordless sudo.  Packages that remain missing
# are listed on one line of standard output; all messages go to standard error.  Services that come with a
# package are neither started nor left enabled.
#
# The quick tests build no image, so any BusyBox will do for them.  Otherwise busybox-static replaces a dynamic one.
#
# Exit status: 1 if an installation failed.  Lacking the privileges is a failure only with --required, and is not even
# reported with --quiet.
set -euo pipefail
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin

for_quick_tests=(gcc libc6-dev python3-dev curl git iproute2 nftables procps busybox-static)
# Each line has a package, and a command whose presence makes the package unnecessary ("-" if there is none).
for_tests='
nginx-light     nginx
redis-server    redis-server
redis-tools     redis-benchmark
iperf           iperf
iperf3          iperf3
wrk             wrk
busybox-static  busybox
golang-go       go
bind9-dnsutils  dig
dnsmasq-base    dnsmasq
dbus-daemon     dbus-daemon
nodejs          node
npm             npm
curl            curl
iproute2        ip
iputils-ping    ping
nftables        nft
iptables        iptables
wireguard-tools wg
wireguard-go    wireguard-go
gcc             gcc
libc6-dev       -
python3-dev     -
musl-tools      musl-gcc
libc-ares-dev   -
adns-tools      adnshost
strace          strace
tcpdump         tcpdump
nmap            nmap
lsof            lsof
psmisc          fuser
gdb             gdb
delve           dlv
tmux            tmux
git-lfs         git-lfs
ruby            ruby
php-cli         php
default-jdk-headless  javac
perl            -
haproxy         haproxy
memcached       memcached
postgresql      -
openssh-server  sshd
openssh-client  ssh
openvpn         openvpn
caddy           caddy
squid           squid
vsftpd          vsftpd
stunnel4        stunnel4
ldap-utils      ldapwhoami
serf            serf
libpython3.11-testsuite  -
docker.io       dockerd
containerd      containerd
runc            runc
crun            crun
podman          podman
uidmap          newuidmap
docker-compose  docker-compose
containernetworking-plugins  -
chromium        chromium
chromium-driver chromedriver
firefox-esr     firefox-esr
libnss3-tools   certutil
openssl         openssl
prometheus      promtool
nats-server     nats-server
pgbouncer       pgbouncer
python3-rq      rq
gunicorn        gunicorn
python3-flask   -
python3-psycopg2  -
procps          ps
git             git
python3-pip     -
bubblewrap      bwrap
zsh             zsh
fish            fish
tcsh            tcsh
groff-base      groff
systemd         systemd-analyze
'
services='caddy nginx redis-server iperf3 serf postgresql haproxy apache2 apache-htcacheclean mariadb
  memcached nats-server ssh rsync vsftpd named inetutils-inetd epmd docker containerd podman podman-restart podman-auto-update
  cni-dhcp pgbouncer prometheus prometheus-alertmanager nftables squid stunnel4 php8.2-fpm php8.3-fpm php8.4-fpm
  phpsessionclean lighttpd'

say() { printf '%s\n' "$*" >&2; }

installed() { [[ $(dpkg-query -W -f='${db:Status-Status}' "$1" 2>/dev/null || true) == installed ]]; }

is_static() { [[ $(LC_ALL=C ldd "$1" 2>&1) =~ 'not a dynamic executable'|'statically linked' ]]; }

present() {
  local command
  installed "$1" && return
  if [[ $1 == busybox-static && -z $any_busybox ]]; then
    # The package busybox has the same command, but that cannot run in an image without libraries.
    command=$(command -v busybox) && is_static "$command"
    return
  fi
  command=$(awk -v package="$1" '$1 == package { print $2 }' <<<"$for_tests")
  [[ -n $command && $command != - ]] && command -v "$command" >/dev/null
}

has_service() { [[ -e /lib/systemd/system/$1.service || -e /etc/init.d/$1 ]]; }

# Update apt's lists, ignoring failure because the existing lists may suffice.  Wait up to five minutes for another
# apt-get: it waits for dpkg's lock by itself, but fails immediately if the lists are locked.
update_lists() {
  local try
  for try in {1..30}; do
    apt-get "${options[@]}" update >"$log" 2>&1 || true
    if grep -q 'Could not get lock' "$log"; then
      sleep 10
    elif [[ $try -lt 3 ]] && grep -q 'Failed to fetch' "$log"; then
      sleep 5
    else
      break
    fi
  done
}

# Runs as root, perhaps through sudo, which is why it is a mode of this script.
install_quietly() {
  local policy=/usr/sbin/policy-rc.d service unit new_services=()
  log=$(mktemp)
  made_policy=
  trap 'rm -f "$log" $made_policy' EXIT
  for service in $services; do
    has_service "$service" || new_services+=("$service")
  done
  if [[ ! -e $policy ]]; then
    # invoke-rc.d and deb-systemd-invoke run this before they start a service: 101 means "forbidden".
    made_policy=$policy
    printf '#!/bin/sh\nexit 101\n' >$policy
    chmod 755 $policy
  fi
  export DEBIAN_FRONTEND=noninteractive
  options=(-qq -o DPkg::Lock::Timeout=300 -o Dpkg::Use-Pty=0)
  update_lists
  local package known=() try
  for package in "$@"; do
    if apt-cache show "$package" >/dev/null 2>&1; then known+=("$package"); else echo "Not in this release: $package"; fi
  done
  [[ ${#known[@]} -gt 0 ]] || return 0
  # Retry, in case the network fails briefly, the mirror is being updated, or an earlier installation was killed.
  for try in {1..3}; do
    apt-get "${options[@]}" install --yes --no-install-recommends "${known[@]}" >>"$log" 2>&1 && break
    [[ $try -lt 3 ]] || { cat "$log"; return 1; }
    sleep 10
    update_lists
    dpkg --configure -a </dev/null >>"$log" 2>&1 || true
  done
  for service in ${new_services[@]+"${new_services[@]}"}; do
    has_service "$service" || continue
    if command -v systemctl >/dev/null; then
      systemctl --quiet disable "$service.service" || true
      for unit in "$service".{socket,timer}; do
        [[ ! -e /lib/systemd/system/$unit ]] || systemctl --quiet disable "$unit" || true
      done
    elif [[ -e /etc/init.d/$service ]]; then
      update-rc.d "$service" disable || true
    fi
  done
}

if [[ ${1:-} == --as-root ]]; then
  shift
  install_quietly "$@" >&2
  exit
fi

wanted=() required= quiet= any_busybox=
for argument in "$@"; do
  case $argument in
    --for-tests) mapfile -t -O ${#wanted[@]} wanted < <(awk 'NF { print $1 }' <<<"$for_tests") ;;
    --for-quick-tests) wanted+=("${for_quick_tests[@]}"); any_busybox=yes ;;
    --required) required=yes ;;
    --quiet) quiet=yes ;;
    *) wanted+=("$argument") ;;
  esac
done

# leave_out REASON ADVICE: report the missing packages, and stop if they are required.
leave_out() {
  if [[ -n $required ]]; then
    say "Packages are missing, and $1. $2"
    exit 1
  fi
  [[ -n $quiet ]] || say "Continuing without some optional packages, because $1. $2"
  echo "${missing[*]}"
}

find_missing() {
  local package
  missing=()
  for package in "${wanted[@]}"; do
    present "$package" || missing+=("$package")
  done
}
find_missing
[[ ${#missing[@]} -gt 0 ]] || exit 0

if ! command -v apt-get >/dev/null; then
  leave_out 'this is not a Debian system' "Debian calls them: ${missing[*]}"
elif [[ $EUID -eq 0 ]] || sudo -n true 2>/dev/null; then
  sudo=()
  [[ $EUID -eq 0 ]] || sudo=(sudo -n)
  say "Installing${sudo[*]:+ with sudo}: ${missing[*]}"
  # Installations take turns, because the first to finish would remove the policy that keeps services from starting.
  "${sudo[@]}" flock --close "$0" bash "$0" --as-root "${missing[@]}" </dev/null ||
    { say "Could not install ${missing[*]}: see above."; exit 1; }
  find_missing
  [[ ${#missing[@]} -eq 0 ]] || echo "${missing[*]}"
else
  leave_out 'installing them needs root' "An administrator can add them with this command, which starts no service:
  $(command -v sudo >/dev/null && echo 'sudo ')$(printf %q "$(realpath "$0")") ${missing[*]}"
fi
