"""Decides whether and how the dialer continues through the proxy of `https_proxy` or `http_proxy`. It does no I/O."""

import re
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import unquote

from appswitch.features.apps.browse.socks import SocksTarget
from appswitch.model import domains
from appswitch.model.address import pack
from appswitch.model.apps import opening_http
from appswitch.model.options import no_proxy, proxy, proxy_variables
from appswitch.model.options.proxy import ProxyServer
from appswitch.peer.header import http_connect

_ORIGIN_FORM = re.compile(rb"([A-Z-]+) (/[^ ]*) (HTTP/1\.[01])")
_HOP_BY_HOP = (b"connection:", b"keep-alive:", b"proxy-")
END_OF_HEAD = b"\r\n\r\n"


class UpstreamProxy(NamedTuple):
    """An HTTP proxy. The user of `server` is as in a URL, and `password` is decoded."""

    server: ProxyServer
    password: str

    def tunnel_request(self, to: SocksTarget) -> bytes:
        """Return the request for a tunnel. Raises ValueError if the host is neither a name nor an address."""
        return http_connect.request(to.host.removesuffix("."), to.port, self.server.user, self.password)

    def plain_request(self, to: SocksTarget, data: bytes) -> bytes:
        """Return the start of a connection for which `is_plain_request` holds, in the form that a proxy takes.

        The connection ends after this request, so that the browser sends no second one in the other form.
        """
        head, _, body = data.partition(END_OF_HEAD)
        first, *headers = head.split(b"\r\n")
        method, path, version = first.split(b" ")
        origin = f"http://{proxy.authority(to.host, to.port).removesuffix(':80')}".encode()
        lines = [b" ".join([method, origin + path, version])]
        lines += [header for header in headers if not header.lower().startswith(_HOP_BY_HOP)]
        lines += [line.encode() for line in http_connect.authorization(self.server.user, self.password)]
        return b"\r\n".join([*lines, b"Connection: close"]) + END_OF_HEAD + body


class UpstreamProxies:
    """The proxies that an environment names. `unusable` has the names of the variables with another kind of value."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.unusable: list[str] = []
        self.for_plain = self._read(environment, "http_proxy")
        self.for_tunnels = self._read(environment, "https_proxy")
        self._exceptions = no_proxy.normalize(proxy_variables.no_proxy(environment))

    def may_apply(self, to: SocksTarget) -> bool:
        """Return whether a destination may be reached through a proxy. Localhost and short names never are."""
        host = to.host.removesuffix(".")
        if not (self.for_plain or self.for_tunnels) or opening_http.is_local(host):
            return False
        if domains.is_name(host):
            return "." in host and not no_proxy.has_name(self._exceptions, host, to.port)
        try:
            return not no_proxy.has_address(self._exceptions, pack(host), to.port)
        except ValueError:
            return False

    def _read(self, environment: Mapping[str, str], name: str) -> UpstreamProxy | None:
        variable = next(filter(environment.get, (name, name.upper(), "all_proxy", "ALL_PROXY")), None)
        if variable is None:
            return None
        found = _parse(environment[variable])
        if found is None and variable not in self.unusable:
            self.unusable.append(variable)
        return found


def _parse(url: str) -> UpstreamProxy | None:
    try:
        server = proxy.parse_url(url)
    except ValueError:
        return None
    user, _, password = url.strip().rpartition("@")[0].split("://")[-1].partition(":")
    return UpstreamProxy(server._replace(user=user), unquote(password)) if server.scheme == proxy.HTTP else None


def may_become_request(data: bytes) -> bool:
    """Return whether data is empty, or the start of an HTTP request whose head is incomplete."""
    return not data or (data[:1].isupper() and END_OF_HEAD not in data)


def is_plain_request(data: bytes) -> bool:
    """Return whether data begins with the whole head of an HTTP request. A WebSocket's needs a tunnel instead."""
    head, is_complete, _ = data.partition(END_OF_HEAD)
    first, *headers = head.split(b"\r\n")
    is_upgrade = any(header.lower().startswith(b"upgrade:") for header in headers)
    return bool(is_complete and _ORIGIN_FORM.fullmatch(first)) and not is_upgrade
