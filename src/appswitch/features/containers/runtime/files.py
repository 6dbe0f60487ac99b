"""Builds a container's /etc/hosts and /etc/resolv.conf from those that its engine (Docker, Podman) has written."""

from collections.abc import Mapping

from appswitch.dns import resolv_conf
from appswitch.launch import host_files


def resolvers(engine_file: bytes) -> list[str]:
    """Return the name servers in the engine's resolv.conf."""
    return [address[0] for _, address in resolv_conf.parse(engine_file.decode(errors="replace")).servers]


def resolver_file(engine_file: bytes, nameserver: str, domain: str) -> bytes:
    """Return a resolv.conf with the switch's resolver and domain, then the engine's search domains and options."""
    return resolv_conf.compose(resolv_conf.parse(engine_file.decode(errors="replace")), nameserver, domain, "").encode()


def engine_address(hosts: bytes, hostname: str) -> str:
    """Return the container's address according to the engine's hosts file, or "" if it has none."""
    lines = map(str.split, reversed(hosts.decode(errors="replace").splitlines()))
    addresses = (fields[0] for fields in lines if hostname in fields[1:])
    return next((address for address in addresses if not address.startswith(("127.", "::"))), "")


def hosts_file(engine_file: bytes, hostname: str, address: str, virtual_ips: Mapping[str, str]) -> bytes:
    """Return the engine's hosts file with `hostname` mapped to `address`.

    `virtual_ips` maps the engine addresses of other containers to the virtual IPs that replace them.
    """
    lines = []
    for line in engine_file.splitlines(keepends=True):
        first_field = b"".join(line.split()[:1])
        virtual = virtual_ips.get(first_field.decode(errors="replace"))
        lines.append(line.replace(first_field, virtual.encode(), 1) if first_field and virtual else line)
    return host_files.with_hostname(b"".join(lines) or b"127.0.0.1\tlocalhost\n::1\tlocalhost\n", hostname, address)
