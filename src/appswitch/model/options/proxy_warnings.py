"""Warns wherever a proxy would defeat an allow list: the switch sees only the proxy, and not the sites behind it."""

from collections.abc import Sequence

from appswitch.model.address import is_loopback
from appswitch.model.options import allow_list, host_ports
from appswitch.model.options.allow_list import AllowList
from appswitch.model.options.host_ports import HostPorts
from appswitch.model.options.proxy import HTTP, Proxies, ProxyServer

#: Marks the denial of a proxy.
IS_PROXY = "this is a proxy, which leads to every site"
PROXY_IS_CLOSED = f"{IS_PROXY}: connect to the site itself, and the switch uses the proxy"


def at_start(proxies: Proxies, egress_allow: str, ports: HostPorts, *, is_audit: bool) -> list[str]:
    """Return the warnings for a program with the normalized list `egress_allow`, and these host ports."""
    if not egress_allow or not proxies.known:
        return []
    warnings = of_list(proxies, egress_allow)
    warnings += [
        f"--host-port includes the proxy {server.endpoint}, which leads to every site despite the allow list: leave "
        + ("that port out" if proxies.used else f"that port out, and {_remedy(server)}")
        for server in proxies.known
        if server.is_on_localhost and host_ports.includes(ports, server.port)
    ]
    if warnings or proxies.used is not None:
        return warnings
    server = proxies.known[0]
    if is_audit:
        return [f"an audit cannot see the sites behind the proxy {server.endpoint}: {_remedy(server)}"]
    if egress_allow == allow_list.NONE:
        return []
    problem = f"the environment names the proxy {server.endpoint}, which leads to every site"
    return [f"{problem}: keep it out of the allow list, and {_remedy(server)}"]


def of_list(proxies: Proxies, egress_allow: str) -> list[str]:
    """Return a warning for each known proxy that a normalized list includes."""
    if not proxies.known:
        return []
    allowed = AllowList(egress_allow)
    return [
        f"the allow list includes the proxy {server.endpoint}, which leads to every site: remove it"
        + ("" if proxies.used else f", and {_remedy(server)}")
        for server in proxies.known
        if _is_listed(server, allowed)
    ]


def for_destination(proxies: Proxies, address: bytes, port: int, names: Sequence[str]) -> str | None:
    """Return what to say instead of advising to allow a destination, or None if that is no known proxy."""
    for server in proxies.known:
        is_local = server.is_on_localhost and is_loopback(address)
        if port == server.port and (is_local or server.host in names or server.address == address):
            return _instead(proxies, server)
    return None


def for_name(proxies: Proxies, name: str) -> str | None:
    """Like `for_destination`, for a name that the program looks up."""
    return next((_instead(proxies, server) for server in proxies.known if server.host == name), None)


def _is_listed(server: ProxyServer, allowed: AllowList) -> bool:
    if (address := server.address) is not None:
        return allowed.has_address(address, server.port)
    return bool(allowed.match_name(server.host, server.port))


def _instead(proxies: Proxies, server: ProxyServer) -> str:
    return PROXY_IS_CLOSED if proxies.used else f"{IS_PROXY}: {_remedy(server)}"


def _remedy(server: ProxyServer) -> str:
    if server.scheme != HTTP:
        return "use --egress-proxy with a proxy at http://"
    return f"use --egress-proxy {server.url}"
