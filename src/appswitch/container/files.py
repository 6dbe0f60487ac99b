"""What a container finds in /etc/hosts and /etc/resolv.conf where it does not keep its engine's. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from appswitch.dns import resolv_conf
from appswitch.launch import host_files


def resolvers(of_engine: bytes) -> list[str]:
    """The servers in the engine's resolv.conf."""
    return [address[0] for _, address in resolv_conf.parse(of_engine.decode(errors="replace")).servers]


def resolver_file(of_engine: bytes, nameserver: str, domain: str) -> bytes:
    """The switch's resolver and domain, then the engine's search domains and options."""
    return resolv_conf.compose(resolv_conf.parse(of_engine.decode(errors="replace")), nameserver, domain, "").encode()


def engine_address(hosts: bytes, hostname: str) -> str:
    """The address that the engine has given a container, by its hosts file; empty if none."""
    lines = map(str.split, reversed(hosts.decode(errors="replace").splitlines()))
    return next((words[0] for words in lines if hostname in words[1:] and not words[0].startswith(("127.", "::"))), "")


def hosts_file(of_engine: bytes, hostname: str, address: str, others: Mapping[str, str]) -> bytes:
    """The engine's file, in which the hostname leads to `address`. `others`: virtual IPs, by engine's addresses."""
    lines = []
    for line in of_engine.splitlines(keepends=True):
        first = b"".join(line.split()[:1])
        virtual = others.get(first.decode(errors="replace"))
        lines.append(line.replace(first, virtual.encode(), 1) if first and virtual else line)
    return host_files.hosts(b"".join(lines) or b"127.0.0.1\tlocalhost\n::1\tlocalhost\n", hostname, address)
