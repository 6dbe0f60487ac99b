"""The proxies of a program: the one that the switch uses for it (`--egress-proxy`), and those that it only knows of."""

from __future__ import annotations

import re
from typing import NamedTuple

from appswitch.model import domains
from appswitch.model.address import is_any, is_link_local6, is_loopback, is_multicast, pack, unpack
from appswitch.text.number import whole

HTTP = "http"
#: The port of a URL without one. For any other scheme it is that of SOCKS.
_DEFAULT_PORTS = {HTTP: 80, "https": 443}
_SOCKS_PORT = 1080
_MAX_URL_LENGTH = 1024
_URL = re.compile(
    r"(?:(?P<scheme>[a-z][a-z0-9]{0,15})://)?(?:(?P<user>.*)@)?(?P<host>\[[^\]]*\]|[^/:@]+)(?::(?P<port>[^/]*))?/?",
    re.IGNORECASE,
)
_EXAMPLE = "write it as http://proxy.example:3128"


class ProxyServer(NamedTuple):
    """A proxy. `host` is a normalized name or address, and `user` is as in a URL."""

    host: str
    port: int
    scheme: str = HTTP
    user: str = ""

    @property
    def address(self) -> bytes | None:
        """Its address, or None if it has a name."""
        return None if domains.is_name(self.host) else pack(self.host)

    @property
    def is_on_localhost(self) -> bool:
        if (address := self.address) is None:
            return self.host.rpartition(".")[2] == "localhost"
        return is_loopback(address) or is_any(address)

    @property
    def endpoint(self) -> str:
        return authority(self.host, self.port)

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.user}{'@' if self.user else ''}{self.endpoint}"


class Proxies(NamedTuple):
    """What a program's options say about proxies. It is stored by position, and never has a password."""

    #: Those that the program's environment or the switch's settings name. Each would lead past an allow list.
    known: tuple[ProxyServer, ...] = ()


NO_PROXIES = Proxies()


def authority(host: str, port: int) -> str:
    """Format a host and a port as in a URL."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_url(text: str) -> ProxyServer:
    """Parse any proxy's URL, and drop its user and password.

    Raises ValueError with a message that follows the option's name. It never quotes the text, which may be secret.
    """
    if len(text) > _MAX_URL_LENGTH or (match := _URL.fullmatch(text.strip())) is None:
        raise ValueError(f"takes a URL without a path: {_EXAMPLE}")
    scheme = (match["scheme"] or HTTP).lower()
    port = _DEFAULT_PORTS.get(scheme, _SOCKS_PORT) if match["port"] is None else whole(match["port"], 1, 65535)
    if port is None:
        raise ValueError(f"takes a port from 1 to 65535: {_EXAMPLE}")
    if (host := _normalize_host(match["host"])) is None:
        raise ValueError(f"takes the name or the address of one host: {_EXAMPLE}, or as http://[2001:db8::1]:3128")
    return ProxyServer(host, port, scheme)


def _normalize_host(text: str) -> str | None:
    try:
        address = pack(text.removeprefix("[").removesuffix("]"))
    except ValueError:
        return _normalize_name(text)
    return None if is_multicast(address) or is_link_local6(address) else unpack(address)


def _normalize_name(text: str) -> str | None:
    try:
        name = domains.normalize(text)
    except ValueError:
        return None
    return name if domains.is_name(name) else None
