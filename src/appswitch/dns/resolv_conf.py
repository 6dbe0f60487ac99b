"""Reads the host's resolv.conf(5), and composes the one that programs see in its place."""

import math
import os
import re
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from appswitch.launch import host_files, nsswitch
from appswitch.linux import libc
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import pack
from appswitch.model.identity import DOMAIN

HOST_PATH = "/etc/resolv.conf"
#: systemd-resolved names its own DNS server and its search domains here.
RESOLVED_PATH = "/run/systemd/resolve/stub-resolv.conf"
#: This file has the servers that systemd-resolved asks.
RESOLVED_UPSTREAMS_PATH = "/run/systemd/resolve/resolv.conf"
#: systemd-resolved's own address as in resolv.conf, and with its port as in /proc/net/udp.
_RESOLVED_ADDRESS, _RESOLVED_SOCKET = b"127.0.0.53", b": 3500007F:0035 "
#: Seconds for which the choice between the two files is kept.
_CHOICE_LIFETIME = 2.0
#: The search domains between ours and the host's (`search_end.py`). No program's name can end in `.localhost`. They
#: are valid hostnames, because GNU adns gives up its search at any other domain.
FIRST_MARKER, SECOND_MARKER = MARKERS = f"end1.localhost.{DOMAIN}", f"end2.localhost.{DOMAIN}"
MAX_SERVERS = 3  # MAXNS of <resolv.h>
MAX_TIMEOUT = 30  # RES_MAXRETRANS
_MAX_SEARCH_LINE = 254  # musl ignores a longer line
_MAX_SEARCH_DOMAINS = 8  # dig and host ignore further ones

Server = tuple[int, tuple[Any, ...]]
"""An address family and a socket address of that family."""


@dataclass(frozen=True, slots=True)
class ResolvConf:
    """The contents of a resolv.conf. `timeout` is in seconds, and `options` has the option lines verbatim."""

    servers: tuple[Server, ...]
    search: tuple[str, ...] | None
    options: tuple[str, ...]
    timeout: float
    attempts: int
    rotate: bool
    over_tcp: bool
    #: True if a client gets answers as long as it asks for by EDNS, because it has chosen these servers itself.
    any_size: bool = False


def parse_server(text: str) -> Server:
    """Parse `192.0.2.1`, `192.0.2.1:5353`, `2001:db8::1`, `[2001:db8::1]:5353` or `fe80::1%eth0`.

    The default port is 53. Raises ValueError if the text is not a numeric address.
    """
    parts = re.fullmatch(r"\[(?P<six>[^]]+)\](:(?P<port6>\d+))?|(?P<four>[^:]+):(?P<port4>\d+)|(?P<bare>.+)", text)
    if parts is None:
        raise ValueError("a DNS server's address is empty")
    host = parts["six"] or parts["four"] or parts["bare"]
    port = int(parts["port6"] or parts["port4"] or DNS_PORT)
    try:
        if port > 65535:
            raise OverflowError("no such port")
        resolved = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)
    except OSError, OverflowError, UnicodeError:
        raise ValueError(f"{text!r} is not a DNS server's address: write it as 192.0.2.1 or 192.0.2.1:53") from None
    family, _type, _protocol, _name, sockaddr = resolved[0]
    return int(family), sockaddr


def parse(text: str) -> ResolvConf:
    """Parse a resolv.conf as the C library does. Without a usable server, the default is 127.0.0.1."""
    servers: list[Server] = []
    search: tuple[str, ...] | None = None
    options: list[str] = []
    for line in text.splitlines():
        fields = line.split()
        if len(fields) < 2:
            continue
        if fields[0] == "nameserver" and len(servers) < MAX_SERVERS:
            with suppress(ValueError):
                servers.append(parse_server(fields[1]))
        elif fields[0] == "search":  # the last `search` or `domain` line wins
            search = tuple(fields[1:])
        elif fields[0] == "domain":
            search = (fields[1],)
        elif fields[0] == "options":
            options.append(" ".join(fields))
    settings = [setting for line in options for setting in line.split()[1:]]
    return ResolvConf(
        tuple(servers) or (parse_server("127.0.0.1"),),
        search,
        tuple(options),
        timeout=_number("timeout", settings, 5, MAX_TIMEOUT),
        attempts=_number("attempts", settings, 2, 5),
        rotate="rotate" in settings,
        over_tcp="use-vc" in settings,
    )


def _number(name: str, settings: list[str], default: int, maximum: int) -> int:
    """Return the value of the last `name:n` option, clamped to 1 to `maximum`."""
    for setting in reversed(settings):
        if option := re.fullmatch(rf"{name}:(\d+)", setting):
            return max(1, min(int(option[1]), maximum))
    return default


def search_domains(host: ResolvConf, hostname: str) -> list[str]:
    """Return the host's search domains. If it lists none, the C library uses the domain of `hostname`."""
    _, _, hostname_domain = hostname.partition(".")
    return [name for name in ((hostname_domain,) if host.search is None else host.search) if name]


def outside_domains(search: Sequence[str]) -> list[str]:
    """Return the domains of a search list that may lead to a stranger, in lower case and without a final dot."""
    domains = dict.fromkeys(domain.lower().rstrip(".") for domain in search)
    return [domain for domain in domains if domain not in ("", DOMAIN, *MARKERS)]


def has_markers(search: Sequence[str]) -> bool:
    """Return whether `compose` puts the markers before these domains: if they are of use, and displace none."""
    domains = [DOMAIN, *MARKERS, *search]
    fits = len(domains) <= _MAX_SEARCH_DOMAINS and len(_search_line(domains)) <= _MAX_SEARCH_LINE
    return fits and bool(outside_domains(search))


def compose(host: ResolvConf, nameserver: str, domain: str, hostname: str) -> str:
    """Return the resolv.conf for programs: our name server, our domain before the host's, and the host's options.

    The domain of `hostname` is listed explicitly if it applies, because our `search` line disables that default.
    """
    outside = search_domains(host, hostname)
    search = _search_line([domain, *(MARKERS if has_markers(outside) else ()), *outside])
    return "\n".join([f"nameserver {nameserver}", search, *host.options]) + "\n"


def _search_line(domains: list[str]) -> str:
    return " ".join(["search", *dict.fromkeys(domains)])


def effective_path() -> str:
    """Return the file that describes how the host's own programs resolve names.

    If they ask systemd-resolved, /etc/resolv.conf may be empty, missing or outdated without anyone noticing.
    """
    if not os.path.exists(RESOLVED_PATH) or not nsswitch.asks_resolved(nsswitch.read()):
        return HOST_PATH
    if _RESOLVED_ADDRESS in host_files.read(HOST_PATH).split():
        return HOST_PATH
    return RESOLVED_PATH if _RESOLVED_SOCKET in host_files.read("/proc/net/udp") else HOST_PATH


class ResolvConfWatcher:
    """A resolv.conf that is reread when it changes. While the file is missing, its last contents apply.

    HOST_PATH stands for `effective_path`.
    """

    def __init__(self, path: str = HOST_PATH) -> None:
        self.path = path
        self._choose_at = 0.0 if path == HOST_PATH else math.inf
        #: The device, inode, time of modification and size of the file when it was last read.
        self._version: tuple[int, int, int, int] | None = None
        self._contents = parse("")

    def current(self) -> ResolvConf:
        """Return the current contents. It is the same object until the file changes."""
        if (now := time.monotonic()) >= self._choose_at:
            self.path, self._choose_at = effective_path(), now + _CHOICE_LIFETIME
        try:  # this runs for each query, and `suppress` would take as long as the system call
            status = os.stat(self.path)
            version = (status.st_dev, status.st_ino, status.st_mtime_ns, status.st_size)
            if version != self._version:
                with open(self.path, encoding="utf-8", errors="replace") as file:
                    self._contents = parse(file.read())
                self._version = version
        except OSError:
            pass
        return self._contents


class HostResolverAddresses:
    """Contains the packed addresses of the host's current resolvers, and of those in `up --resolver` (`upstreams`)."""

    def __init__(self, upstreams: Sequence[str], path: str = HOST_PATH) -> None:
        self._upstreams = [parse_server(text) for text in upstreams]
        self._files = ResolvConfWatcher(path), ResolvConfWatcher(RESOLVED_UPSTREAMS_PATH)

    def __contains__(self, address: object) -> bool:
        return address in self.current()

    def current(self) -> set[bytes]:
        servers = [*self._upstreams, *(server for file in self._files for server in file.current().servers)]
        return {pack(host.partition("%")[0]) for _, (host, *_) in servers}


def overwrite(path: str, text: str) -> None:
    """Replace the file's contents in place and in one write, because programs have it bind-mounted.

    The file never shrinks, or a reader could see the end of the old text after the new. Empty lines pad it instead.
    """
    data = text.encode()
    with libc.closing_fd(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o644)) as fd:
        old = os.pread(fd, 65536, 0)
        data += b"\n" * (len(old) - len(data))
        if data != old:
            os.pwrite(fd, data, 0)
        os.fchmod(fd, 0o644)
