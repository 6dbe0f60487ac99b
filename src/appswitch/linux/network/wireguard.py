"""Manages the WireGuard device of a secure cluster, with its address, route and firewall rules. All calls block.

It runs wg(8), ip(8) and nft(8). The device is the kernel's, or else a persistent TUN device that wireguard-go serves.
Either kind outlives this process.
"""

import base64
import fcntl
import ipaddress
import json
import os
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.firewall import tunnel_rules
from appswitch.linux.network import addresses
from appswitch.linux.network.device import QUEUE_LENGTH
from appswitch.linux.process import pidfd, procfs
from appswitch.linux.sockets import buffers
from appswitch.linux.sockets.sockopt import SIOCGIFFLAGS

#: Bytes that WireGuard adds to a packet over IPv6, which is more than over IPv4.
OVERHEAD = 80
USERSPACE = "wireguard-go"
_PACKAGES = {"wg": "wireguard-tools", "ip": "iproute2", "nft": "nftables", USERSPACE: USERSPACE}
#: Seconds that a tool may take, and after which WireGuard counts as hung if it has not reported its counters.
_TIMEOUT, _HANG_TIMEOUT = 10.0, 4.0
#: The routing rule that keeps the tunnel's range out of the tables of VPNs: its usual priority, and its mark as ours.
_RULE_PRIORITY, _RULE_PROTOCOL = 100, "247"
_PATH_METRIC = "64000"  # of the routes that give single hosts a smaller MTU
_UNREACHABLE_METRIC = "65000"  # of the `unreachable` route that applies while the device has none
_SIOCGIFADDR = 0x8915
_SIOCGIFMTU = 0x8921
_UP_AND_RUNNING = 0x1 | 0x40


class TunnelError(Exception):
    """The tunnel cannot be configured. The message says what failed in one sentence."""


class TunnelTimeout(TunnelError):
    """A tool has not finished in time."""


class PeerTraffic(NamedTuple):
    """The bytes that have arrived from a peer, and the outer address that they last came from."""

    received: int
    source: str
    #: The Unix time of the last complete handshake, or 0.
    handshake: int


class WireGuardPeer(NamedTuple):
    """Another host. `address` is inside the tunnel, and `endpoint` is its outer address and port, if known."""

    key: bytes
    address: str
    endpoint: tuple[str, int] | None


def check_tools() -> None:
    """Raise TunnelError, naming the packages to install, if a required tool is missing."""
    if missing := [package for tool, package in _PACKAGES.items() if tool != USERSPACE and not _find_tool(tool)]:
        raise TunnelError(f"the tunnel needs programs that this host lacks: install {' and '.join(missing)}")


def mtu_of(interface: str) -> int:
    """Return the MTU of an interface. Raises OSError."""
    return _interface_ioctl(interface, _SIOCGIFMTU, "i")


def lacks_offload(network: str) -> bool:
    """Return whether a wireguard-go without segmentation offload serves the tunnel whose addresses are in `network`.

    A version with offload turns on its TUN device's virtio header. `--version` cannot tell them apart, because builds
    with and without it report 0.0.20230223. Raises TunnelError.
    """
    for link in json.loads(_run("ip", "-details", "-json", "address", "show", "to", network)):
        is_served = "LOWER_UP" in link.get("flags", ())
        if is_served and link.get("linkinfo", {}).get("info_data", {}).get("vnet_hdr") is False:
            return True
    return False


class WireGuardDevice:
    """The tunnel device. `network` is the range of all tunnel addresses. Methods raise TunnelError."""

    def __init__(self, name: str, network: str) -> None:
        self.name, self._network = name, ipaddress.IPv4Network(network)
        self._routing_rule = ("to", network, "lookup", "main", "protocol", _RULE_PROTOCOL)
        #: The nftables table as it was loaded, and the last generation of the ruleset in which it was unchanged.
        self._loaded: list[bytes] = []
        self._generation = -1

    @property
    def exists(self) -> bool:
        try:
            return bool(socket.if_nametoindex(self.name))
        except OSError:
            return False

    def is_intact(self, address: str) -> bool:
        """Return whether the device is up with its address, and its table is unchanged. This starts no subprocess."""
        try:
            is_up = self._is_up()
            has_address = _interface_ioctl(self.name, _SIOCGIFADDR, "!4xI") == int(ipaddress.IPv4Address(address))
            if (generation := tunnel_rules.generation()) != self._generation:
                if not self._loaded or tunnel_rules.content(self.name) != self._loaded:
                    return False
                self._generation = generation
        except OSError:
            return False
        return is_up and has_address

    def _is_up(self) -> bool:
        """Return whether the device is up, which it is not if wireguard-go has died. Raises OSError."""
        return _interface_ioctl(self.name, SIOCGIFFLAGS, "H") & _UP_AND_RUNNING == _UP_AND_RUNNING

    def is_routed(self, address: str) -> bool:
        """Return whether the route to the tunnel's range has this host's tunnel `address` as its source."""
        other = str(self._network[2 if str(self._network[1]) == address else 1])
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.connect((other, 9))  # sends nothing
            return bool(probe.getsockname()[0] == address)
        return False

    def load_rules(self, script: str) -> None:
        """Replace the nftables table, and remember the result, unless somebody else has changed a table meanwhile."""
        self._loaded, self._generation = [], -1
        try:
            before = tunnel_rules.generation()
            _run("nft", "-f", "-", text=script)
            loaded = tunnel_rules.content(self.name)
            if tunnel_rules.generation() == before + 1:
                self._loaded = loaded
        except TunnelError as error:
            if "socket wildcard" not in str(error):
                raise
            raise TunnelError(f"{error}: load the kernel module nft_socket, or use --tunnel-ports all") from None
        except OSError as error:
            raise TunnelError(
                f"cannot read the firewall's rules ({error.strerror}): this kernel needs nftables"
            ) from None

    def set_mtu(self, mtu: int) -> None:
        """Set the device's MTU. If that changes it, drop the MTUs of single paths, which must not exceed it."""
        with suppress(OSError):
            if mtu_of(self.name) == mtu:
                return
        _run("ip", "link", "set", self.name, "mtu", str(mtu))
        _run("ip", "route", "flush", "dev", self.name, "metric", _PATH_METRIC)

    def set_path_mtu(self, address: str, peer: str, mtu: int | None) -> None:
        """Limit the packets from the tunnel `address` to one peer. None removes the limit."""
        route = (f"{peer}/32", "dev", self.name, "metric", _PATH_METRIC)
        _run("ip", "route", *(("replace", *route, "src", address, "mtu", str(mtu)) if mtu else ("flush", *route)))

    def route(self, address: str) -> None:
        """Route the tunnel's range to the device, ahead of the routing tables of VPNs."""
        _run("ip", "route", "replace", "unreachable", str(self._network), "metric", _UNREACHABLE_METRIC)
        _run("ip", "route", "replace", str(self._network), "dev", self.name, "src", address)
        with suppress(TunnelError):  # it exists, or this kernel has only one routing table
            _run("ip", "rule", "add", "priority", str(_RULE_PRIORITY), *self._routing_rule)
        if not self.is_routed(address):  # a rule that is added without a priority comes before all others
            with suppress(TunnelError, ValueError):
                rules = json.loads(_run("ip", "-json", "rule"))
                first = min(rule["priority"] for rule in rules if rule["priority"] and "dst" not in rule)
                if 1 < first <= _RULE_PRIORITY:
                    self._delete_routing_rules()
                    _run("ip", "rule", "add", "priority", str(first - 1), *self._routing_rule)

    def _delete_routing_rules(self) -> None:
        with suppress(TunnelError):  # none is left
            while True:
                _run("ip", "rule", "delete", *self._routing_rule)

    def start(self, address: str, mtu: int, secret: bytes, port: int, rules: str) -> bool:
        """Create or repair the device. Return whether WireGuard started afresh, without its peers and sessions."""
        check_tools()
        for other in addresses.assigned():
            if other.interface != self.name and ipaddress.ip_address(other.address) in self._network:
                remedy = "renumber that network, or create a cluster with another --tunnel-range"
                if other.interface.startswith("appswitch"):
                    remedy = "only one switch of a host can be in a secure cluster with that range"
                raise TunnelError(
                    f"the tunnel needs {self._network}, but {other.interface} has {other.address}: {remedy}"
                )
        _run("ip", "route", "replace", "unreachable", str(self._network), "metric", _UNREACHABLE_METRIC)
        self.load_rules(rules)
        is_new = self._create() or _run("wg", "show", self.name, "private-key").strip() == "(none)"
        self.set_mtu(mtu)
        self._configure(f"[Interface]\nPrivateKey={_encode_key(secret)}\n")
        if is_new or not self._listens_on(port):  # wireguard-go would reopen its socket, and lose packets
            self._listen(port)
        self._enlarge_buffers()
        for stale in addresses.assigned():
            if stale.interface == self.name and stale.address != address and ":" not in stale.address:
                _run("ip", "address", "delete", f"{stale.address}/{stale.prefix}", "dev", self.name)
        _run("ip", "address", "replace", f"{address}/{self._network.prefixlen}", "dev", self.name)
        self.route(address)
        return is_new

    def _enlarge_buffers(self) -> None:
        """Let a burst wait at the sockets of this device's wireguard-go. Versions before 2023 keep the default size."""
        namespace = procfs.network_namespace(os.getpid())
        for pid in procfs.processes():
            with suppress(OSError):  # it has ended
                if (
                    procfs.process_name(pid).startswith("wireguard")
                    and os.stat(f"/proc/{pid}").st_uid == os.geteuid()
                    and procfs.network_namespace(pid) == namespace
                    and procfs.arguments(pid)[-1:] == [self.name]
                ):
                    _enlarge_udp_sockets(pid)

    def _listens_on(self, port: int) -> bool:
        with suppress(OSError):
            return self._is_up() and _run("wg", "show", self.name, "listen-port").strip() == str(port)
        return False

    def _listen(self, port: int) -> None:
        """Set the UDP port, and bring the device up."""
        try:
            self._configure(f"[Interface]\nListenPort={port}\n")
            _run("ip", "link", "set", self.name, "up")
            self._configure(f"[Interface]\nListenPort={port}\n")  # wireguard-go reports a taken port only when it is up
        except TunnelError as error:
            raise TunnelError(f"{error}; if UDP port {port} is in use, choose others with --gossip-port") from None

    def _create(self) -> bool:
        """Create the device or restart wireguard-go, if necessary. Return whether it was."""
        if self.exists:
            with suppress(TunnelError):
                _run("wg", "show", self.name, "listen-port")
                return False
        else:
            with suppress(TunnelError):
                _run("ip", "link", "add", self.name, "type", "wireguard")
                return True
            if not _find_tool(USERSPACE):
                raise TunnelError(f"this kernel has no WireGuard: install {USERSPACE}")
            _run("ip", "tuntap", "add", "dev", self.name, "mode", "tun")
        _run("ip", "link", "set", self.name, "txqueuelen", str(QUEUE_LENGTH))  # so that a burst can wait
        _run(USERSPACE, self.name)
        return True

    def handshakes(self) -> dict[bytes, int]:
        """Return the Unix time of each peer's last handshake, or 0, by public key."""
        lines = _run("wg", "show", self.name, "latest-handshakes").splitlines()
        return {base64.b64decode(key): int(time) for key, time in map(str.split, lines)}

    def traffic(self) -> dict[bytes, PeerTraffic]:
        """Return what has arrived from each peer, by public key. Raises TunnelTimeout if wireguard-go hangs."""
        _, *peers = map(str.split, _run("wg", "show", self.name, "dump", timeout=_HANG_TIMEOUT).splitlines() or [""])
        return {
            base64.b64decode(key): PeerTraffic(int(received), endpoint.rpartition(":")[0].strip("[]"), int(handshake))
            for key, _, endpoint, _, handshake, received, *_ in peers
        }

    def add_peers(self, peers: Iterable[WireGuardPeer]) -> None:
        """Add these peers, or update those that exist."""
        text = ""
        for key, address, endpoint in peers:
            text += f"[Peer]\nPublicKey={_encode_key(key)}\nAllowedIPs={address}/32\n"
            if endpoint is not None:
                host, port = endpoint
                text += f"Endpoint=[{host}]:{port}\n" if ":" in host else f"Endpoint={host}:{port}\n"
        if text:
            self._configure(text)

    def remove_peers(self, keys: Iterable[bytes]) -> None:
        if arguments := [word for key in keys for word in ("peer", _encode_key(key), "remove")]:
            _run("wg", "set", self.name, *arguments)

    def reset_peer(self, key: bytes, address: str) -> None:
        """Discard a peer's sessions, timers and counters. Do nothing if it is not a peer, or has no endpoint.

        It keeps the endpoint that WireGuard has learned, which may be that of a NAT.
        """
        endpoints = dict(map(str.split, _run("wg", "show", self.name, "endpoints").splitlines()))
        peer = ("peer", _encode_key(key))
        if (endpoint := endpoints.get(_encode_key(key), "(none)")) != "(none)":
            _run("wg", "set", self.name, *peer, "remove", *peer, "allowed-ips", f"{address}/32", "endpoint", endpoint)

    def remove(self) -> None:
        """Delete the device with its route and rules. wireguard-go exits when its device is gone."""
        has_rules = False
        with suppress(TunnelError):  # the table may not exist
            has_rules = bool(_run("nft", "list", "table", "ip", self.name))
        if not (self.exists or has_rules):
            return
        if self.exists:
            _run("ip", "link", "delete", self.name)
        with suppress(TunnelError):  # the route may already have been deleted
            _run("ip", "route", "delete", "unreachable", str(self._network), "metric", _UNREACHABLE_METRIC)
        self._delete_routing_rules()
        if has_rules:
            _run("nft", "delete", "table", "ip", self.name)
        with suppress(OSError):
            os.unlink(f"/var/run/wireguard/{self.name}.sock")  # wireguard-go's control socket

    def _configure(self, text: str) -> None:
        _run("wg", "addconf", self.name, "/proc/self/fd/0", text=text)


def _enlarge_udp_sockets(pid: int) -> None:
    for number in procfs.sockets(pid):
        if (fd := pidfd.copy_of(pid, number)) < 0:
            continue
        with suppress(OSError), socket.socket(fileno=fd) as sock:
            if sock.type == socket.SOCK_DGRAM:
                buffers.enlarge(sock)


def _interface_ioctl(interface: str, request: int, result_format: str) -> int:
    """Make an interface ioctl, and unpack its result with the struct format `result_format`."""
    with socket.socket() as sock:
        answer = fcntl.ioctl(sock, request, struct.pack("16s24x", interface.encode()))
    return int(struct.unpack_from(result_format, answer, 16)[0])


def _encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()


def _find_tool(tool: str) -> str | None:
    return shutil.which(tool, path=f"{os.environ.get('PATH', '')}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")


def _reason(output: str) -> str:
    """Return the line of a tool's output that says what failed. nft follows it with the rule, and a line of marks."""
    lines = [line.strip() for line in output.splitlines()] or [""]
    for line, following in zip(lines, [*lines[1:], ""], strict=True):
        if message := line.partition("Error: ")[2]:
            return f"{message}, in `{following}`" if following else message
    return lines[-1]


def _run(tool: str, *arguments: str, text: str = "", timeout: float = _TIMEOUT) -> str:
    """Run a tool with `text` as its input, and return its output. Raises TunnelError."""
    command = " ".join([tool, *arguments[:3]])
    if (path := _find_tool(tool)) is None:
        raise TunnelError(f"the tunnel needs {tool}: install {_PACKAGES[tool]}")
    environment = {key: value for key, value in os.environ.items() if key != "LOG_LEVEL" and key[:3] != "WG_"}
    try:
        completed = subprocess.run(
            [path, *arguments], input=text, capture_output=True, text=True, timeout=timeout, env=environment, cwd="/",
            start_new_session=True, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise TunnelTimeout(f"`{command}` has not finished within {timeout:.0f} s") from None
    except OSError as error:
        raise TunnelError(f"cannot run `{command}` ({error})") from None
    if completed.returncode:
        reason = _reason(completed.stderr.strip() or completed.stdout.strip())
        raise TunnelError(f"`{command}` has failed ({reason or f'exit code {completed.returncode}'})")
    return completed.stdout
