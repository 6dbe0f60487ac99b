"""The proxies of a program: the one that the switch uses for it (`--egress-proxy`), and those that it only knows of."""

import re
from typing import NamedTuple

from appswitch.model import domains
from appswitch.model.address import is_any, is_link_local6, is_loopback, is_multicast, pack, unpack
from appswitch.util.text.number import whole

HTTP = "http"
#: The value of `--egress-proxy` that means no proxy.
NONE = "none"
MAX_PASSWORD_LENGTH = 1024
#: The port of a URL without one. For any other scheme it is that of SOCKS.
_DEFAULT_PORTS = {HTTP: 80, "https": 443}
_SOCKS_PORT = 1080
_MAX_URL_LENGTH = 1024
_URL = re.compile(
    r"(?:(?P<scheme>[a-z][a-z0-9]{0,15})://)?(?:(?P<user>.*)@)?(?P<host>\[[^\]]*\]|[^/:@]+)(?::(?P<port>[^/]*))?/?",
    re.IGNORECASE,
)
#: A user's name as in a URL. Basic authentication cannot carry a colon in it (RFC 7617, 2).
_USER = re.compile(r"(?:[^\s:/%]|%(?!3a)[0-9a-f]{2})+", re.IGNORECASE)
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
    #: The one through which the switch connects the program, and whether it comes from the switch's settings.
    used: ProxyServer | None = None
    is_default: bool = False
    #: The destinations that are reached directly, as `no_proxy.normalize` returns them.
    no_proxy: str = ""

    def knowing(self, server: ProxyServer) -> Proxies:
        """Return these proxies with one more that is known."""
        if any(each.endpoint == server.endpoint for each in self.known):
            return self
        return self._replace(known=(*self.known, server._replace(user="")))


NO_PROXIES = Proxies()


def authority(host: str, port: int) -> str:
    """Format a host and a port as in a URL."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_option(text: str) -> ProxyServer | None:
    """Parse the value of `--egress-proxy`, and return None for `NONE`. Raises ValueError as `parse_url` does."""
    if text.strip().lower() == NONE:
        return None
    server = parse_url(text)
    if server.scheme != HTTP:
        raise ValueError(f"supports only a proxy at http://, which also carries HTTPS: {_EXAMPLE}")
    user = re.sub(f"(?i)^{HTTP}://", "", text.strip().rpartition("@")[0])
    if ":" in user:
        raise ValueError(
            "takes no password, because others can read command lines: leave only the user in the URL, and give "
            "--egress-proxy-password-file"
        )
    if user and not (_USER.fullmatch(user) and user.isprintable()):
        raise ValueError("takes a user without a colon, and with other special characters encoded, as %20 for a space")
    return server._replace(user=user)


def check_password(server: ProxyServer | None, *, has_password: bool) -> None:
    """Raise ValueError, with a whole message, unless the proxy has both a user and a password, or neither."""
    has_user = server is not None and bool(server.user)
    if has_password and not has_user:
        raise ValueError("--egress-proxy-password-file needs a user: give --egress-proxy http://USER@HOST:PORT")
    if has_user and not has_password:
        raise ValueError("--egress-proxy has a user, who needs a password: give --egress-proxy-password-file")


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
