"""Resolves names with dnsmasq, so that programs outside AppSwitch make the same lookups as those under it."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack

from .lab import Lab, need, wait_listening
from .procs import until

DOMAIN = "test"
WILDCARD = "any"

# Keep the user, and ignore the machine's configuration and upstream servers.
_DNSMASQ = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]
_MOUNT = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'


def serve(lab: Lab, cleanup: ExitStack, enter: Sequence[str], records: Mapping[str, str]) -> None:
    """Start dnsmasq in the namespace that `enter` leads into. `records` has the address of each name in DOMAIN.

    All names below WILDCARD.NAME have the address of NAME.
    """
    need("dnsmasq")
    hosts = [f"--host-record={name}.{DOMAIN},{address}" for name, address in records.items()]
    hosts += [f"--address=/{WILDCARD}.{name}.{DOMAIN}/{address}" for name, address in records.items()]
    server = lab.procs.spawn([*enter, *_DNSMASQ, f"--local=/{DOMAIN}/", "--local-ttl=60", *hosts])
    cleanup.callback(lab.procs.stop, server)
    until(lambda: server.poll() is not None or _is_dnsmasq(server.pid), "the start of dnsmasq")
    wait_listening(server.pid, 53)


def _is_dnsmasq(pid: int) -> bool:
    """Return whether the process has executed dnsmasq. Until then, it may still see the machine's listeners."""
    with open(f"/proc/{pid}/comm") as comm:
        return comm.read().strip() == "dnsmasq"


def resolver(lab: Lab, address: str) -> list[str]:
    """Return the command prefix that makes a program send its lookups to this address."""
    need("unshare", "mount")
    path = lab.folder / f"resolv-{address}.conf"
    path.write_text(f"search {DOMAIN}\nnameserver {address}\n")
    return ["unshare", "--mount", "sh", "-c", _MOUNT, str(path)]
