"""A cluster inside the machine. Its hosts are network namespaces, each with a switch of root's."""

import shlex
import struct
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager

from external.distro.machine import DEB_PYTHON, DEB_USER, Machine
from external.distro.users import FOLDER, User, outcomes_in

GATEWAY_ADDRESS, OUTSIDE_ADDRESS = "10.78.0.1", "10.78.0.5"
_BASE = "/var/tmp/hosts"
_PCAP_HEADER, _ETHERNET_HEADER = 24, 14
_PCAP_RECORD = struct.Struct("<8xI4x")


class HostUser(User):
    """Runs one user's commands in a host's namespace. An ordinary user has the restrictions of a login."""

    def __init__(self, machine: Machine, name: str, host: str) -> None:
        super().__init__(machine, name)
        self._host = host

    def __call__(self, script: str, status: int | None = 0) -> str:
        home = f"{_BASE}/homes/{self._host}-{self.name}"
        command = f"nsenter --net=/run/netns/{self._host} setpriv --reuid {self.name} --regid {self.name} --init-groups"
        command += f" --reset-env env HOME={home} APPSWITCH_RUN_DIR={_BASE}/{self._host}"
        if self.name != "root":
            command += " aa-exec --profile no-userns --"
        script = f"mkdir -p ~/claims; cd ~/claims; {script}"
        return self.machine(f"{command} bash -ec {shlex.quote(script)}", status)


class Host:
    def __init__(self, machine: Machine, name: str) -> None:
        self.name = name
        self.run_dir = f"{_BASE}/{name}"
        self.root = HostUser(machine, "root", name)
        self.user = HostUser(machine, DEB_USER, name)

    def up(self, options: str = "", status: int = 0, *, name: str = "") -> str:
        return self.root(f"appswitch up --workers 1 --node-name {name or self.name} {options}", status)


class Cluster:
    """`a` creates the cluster and is its gateway, `b` and `c` join it, and `stranger` is only on their network."""

    def __init__(self, machine: Machine, *, is_secure: bool) -> None:
        self.machine = machine
        self.is_secure = is_secure
        self._hosts = [Host(machine, name) for name in ("a", "b", "c", "stranger")]
        self.a, self.b, self.c, self.stranger = self._hosts
        self.lan, self.outside = Host(machine, "lan"), Host(machine, "outside")

    def start(self) -> None:
        self.machine(f"install -d -m 1777 {_BASE}/homes; gpasswd --add {DEB_USER} appswitch")
        self.machine(f"bash -e {FOLDER}/network.sh {' '.join(host.name for host in self._hosts)}")
        self.lan.root.start("tcpdump -i lan0 -Z root --immediate-mode -U -s 2000 -w lan.pcap ip and not host 10.77.0.4")
        self.lan.root.wait("test -e lan.pcap")
        gateway = f"--gateway eth1 --gateway-allow '{DEB_USER}:*' --egress-gateway"
        self.a.up(f"--node-interface eth0 {gateway} {'' if self.is_secure else '--unencrypted'}")
        token = self.token()
        for host in (self.b, self.c):
            host.up(f"--join {token}")

    def close(self) -> None:
        self.machine(f"cat {_BASE}/homes/*/claims/pids | xargs kill", None)
        for host in self._hosts:
            host.root("appswitch down --force", None)
        for host in (*self._hosts, self.lan, self.outside):
            self.machine(f"ip netns delete {host.name}", None)
        self.machine(f"rm -r {_BASE}; gpasswd --delete {DEB_USER} appswitch")

    def token(self) -> str:
        return self.a.root("appswitch token 2>/dev/null")

    @contextmanager
    def policy(self, text: str) -> Iterator[None]:
        self.a.root(f"appswitch policy apply - <<<{shlex.quote(text)}")
        try:
            yield
        finally:
            self.a.root("appswitch policy rollback 0")

    def admits(self, sender: Host, server: str, *clients: str) -> list[bool]:
        """Return whether each client is admitted if `sender` vouches for it, with all that `c` knows (vouch.py)."""
        return outcomes_in(
            sender.root(f"{DEB_PYTHON} {FOLDER}/vouch.py {self.c.run_dir} {server} {shlex.join(clients)}")
        )

    def packets(self) -> list[bytes]:
        """Return all IPv4 packets that `a`, `b` and `c` have exchanged."""
        data = b64decode(self.lan.root("base64 lan.pcap"))
        packets = []
        offset = _PCAP_HEADER
        while (start := offset + _PCAP_RECORD.size) <= len(data):
            offset = start + _PCAP_RECORD.unpack_from(data, offset)[0]
            if offset <= len(data):  # the last may still be incomplete
                packets.append(data[start + _ETHERNET_HEADER : offset])
        return packets
