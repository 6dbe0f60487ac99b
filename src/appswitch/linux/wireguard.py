"""Manages the WireGuard device of a secure cluster, with its address, route and firewall rules. All calls block.

It runs wg(8), ip(8) and nft(8). The device is the kernel's, or else a persistent TUN device that wireguard-go serves.
Either kind outlives this process.
"""

from __future__ import annotations

import base64
import fcntl
import ipaddress
import os
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import addresses
from appswitch.linux import netlink_frames as frames

#: Bytes that WireGuard adds to a packet over IPv6, which is more than over IPv4.
OVERHEAD = 80
USERSPACE = "wireguard-go"
_PACKAGES = {"wg": "wireguard-tools", "ip": "iproute2", "nft": "nftables", USERSPACE: USERSPACE}
_TIMEOUT = 10.0
_FALLBACK_METRIC = "65000"  # of the `unreachable` route that applies while the device has none
_SIOCGIFFLAGS, _SIOCGIFMTU, _UP_AND_RUNNING = 0x8913, 0x8921, 0x1 | 0x40
_NETLINK_NETFILTER, _NFT_GETTABLE, _NFTA_TABLE_NAME, _NFPROTO_IPV4 = 12, 10 << 8 | 1, 1, 2
#: These rules keep the tunnel's range in the tunnel: Linux accepts packets for a local address on any interface, and
#: other routes could lead elsewhere. A connect that began without the route has a wrong source, and must fail fast.
_RULES = """
table ip {name}
delete table ip {name}
table ip {name} {{
    chain inbound {{
        type filter hook prerouting priority -300;
        iifname != {{ "{name}", "lo" }} ip saddr {network} drop
        iifname != {{ "{name}", "lo" }} ip daddr {network} drop
        iifname "{name}" ip daddr != {address} drop
    }}
    chain connects {{
        type filter hook output priority 300;
        ip daddr {network} ip saddr != {address} tcp flags syn reject with tcp reset
    }}
    chain outbound {{
        type filter hook postrouting priority 300;
        oifname != {{ "{name}", "lo" }} ip saddr {network} drop
        oifname != {{ "{name}", "lo" }} ip daddr {network} drop
    }}
    chain transit {{
        type filter hook forward priority -300;
        oifname "{name}" drop
    }}
}}
"""


class TunnelError(Exception):
    """The tunnel cannot be configured. The message says what failed in one sentence."""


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


class WireGuardDevice:
    """The tunnel device. `network` is the range of all tunnel addresses. Methods raise TunnelError."""

    def __init__(self, name: str, network: str) -> None:
        self.name, self._network = name, ipaddress.IPv4Network(network)

    @property
    def exists(self) -> bool:
        try:
            return bool(socket.if_nametoindex(self.name))
        except OSError:
            return False

    def is_intact(self, address: str, mtu: int) -> bool:
        """Return whether `start` would have nothing to repair. This starts no subprocess."""
        try:
            with socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.connect((str(self._network[1]), 9))  # sends nothing
                is_routed = probe.getsockname()[0] == address
            flags = _interface_ioctl(self.name, _SIOCGIFFLAGS, "H")
            is_up = flags & _UP_AND_RUNNING == _UP_AND_RUNNING  # not if wireguard-go died
            return is_routed and is_up and mtu_of(self.name) == mtu and self._has_rules()
        except OSError:
            return False

    def start(self, address: str, mtu: int, secret: bytes, port: int) -> bool:
        """Create or repair the device. Return whether WireGuard started afresh, without its peers and sessions."""
        check_tools()
        for other in addresses.assigned():
            if other.interface != self.name and ipaddress.ip_address(other.address) in self._network:
                raise TunnelError(
                    f"the tunnel needs {self._network}, but {other.interface} has {other.address}: only one switch "
                    "of a host can be in a secure cluster"
                )
        _run("ip", "route", "replace", "unreachable", str(self._network), "metric", _FALLBACK_METRIC)
        _run("nft", "-f", "-", text=_RULES.format(name=self.name, network=self._network, address=address))
        is_new = self._create() or _run("wg", "show", self.name, "private-key").strip() == "(none)"
        _run("ip", "link", "set", self.name, "mtu", str(mtu))
        try:
            self._configure(f"[Interface]\nPrivateKey={_encode_key(secret)}\nListenPort={port}\n")
            _run("ip", "link", "set", self.name, "up")
            self._configure(f"[Interface]\nListenPort={port}\n")  # wireguard-go reports a taken port only when it is up
        except TunnelError as error:
            raise TunnelError(f"{error}; if UDP port {port} is in use, choose others with --gossip-port") from None
        for stale in addresses.assigned():
            if stale.interface == self.name and stale.address != address and ":" not in stale.address:
                _run("ip", "address", "delete", f"{stale.address}/{stale.prefix}", "dev", self.name)
        _run("ip", "address", "replace", f"{address}/{self._network.prefixlen}", "dev", self.name)
        _run("ip", "route", "replace", str(self._network), "dev", self.name, "src", address)
        return is_new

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
        _run(USERSPACE, self.name)
        return True

    def handshakes(self) -> dict[bytes, int]:
        """Return the Unix time of each peer's last handshake, or 0, by public key."""
        lines = _run("wg", "show", self.name, "latest-handshakes").splitlines()
        return {base64.b64decode(key): int(time) for key, time in map(str.split, lines)}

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

    def remove(self) -> None:
        """Delete the device with its route and rules. wireguard-go exits when its device is gone."""
        has_rules = False
        with suppress(OSError):
            has_rules = self._has_rules()
        if not (self.exists or has_rules):
            return
        if self.exists:
            _run("ip", "link", "delete", self.name)
        with suppress(TunnelError):  # the route may already have been deleted
            _run("ip", "route", "delete", "unreachable", str(self._network), "metric", _FALLBACK_METRIC)
        if has_rules:
            _run("nft", "delete", "table", "ip", self.name)
        with suppress(OSError):
            os.unlink(f"/var/run/wireguard/{self.name}.sock")  # wireguard-go's control socket

    def _configure(self, text: str) -> None:
        _run("wg", "addconf", self.name, "/proc/self/fd/0", text=text)

    def _has_rules(self) -> bool:
        request = bytes([_NFPROTO_IPV4, 0, 0, 0]) + frames.attribute(_NFTA_TABLE_NAME, self.name.encode() + b"\0")
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as netlink:
            netlink.send(frames.pack(_NFT_GETTABLE, frames.REQUEST, request, 1))
            return all(kind != frames.ERROR for kind, _, _ in frames.messages(netlink.recv(1 << 16)))


#: A running switch of 0.3.0 imports this name when it stops, possibly after this version was installed.
Device = WireGuardDevice


def _interface_ioctl(interface: str, request: int, result_format: str) -> int:
    """Make an interface ioctl, and unpack its result with the struct format `result_format`."""
    with socket.socket() as sock:
        answer = fcntl.ioctl(sock, request, struct.pack("16s24x", interface.encode()))
    return int(struct.unpack_from(result_format, answer, 16)[0])


def _encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()


def _find_tool(tool: str) -> str | None:
    return shutil.which(tool, path=f"{os.environ.get('PATH', '')}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")


def _run(tool: str, *arguments: str, text: str = "") -> str:
    """Run a tool with `text` as its input, and return its output. Raises TunnelError."""
    command = " ".join([tool, *arguments[:3]])
    if (path := _find_tool(tool)) is None:
        raise TunnelError(f"the tunnel needs {tool}: install {_PACKAGES[tool]}")
    environment = {key: value for key, value in os.environ.items() if key != "LOG_LEVEL" and key[:3] != "WG_"}
    try:
        completed = subprocess.run(
            [path, *arguments], input=text, capture_output=True, text=True, timeout=_TIMEOUT, env=environment, cwd="/",
            start_new_session=True, check=False,
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        raise TunnelError(f"cannot run `{command}` ({error})") from None
    if completed.returncode:
        reason = (completed.stderr.strip() or completed.stdout.strip()).rpartition("\n")[2]
        raise TunnelError(f"`{command}` has failed ({reason or f'exit code {completed.returncode}'})")
    return completed.stdout
