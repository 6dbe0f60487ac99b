"""Reads the environment variables by which programs find a proxy, such as `https_proxy`."""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress

from appswitch.model.options import proxy
from appswitch.model.options.proxy import ProxyServer

_MAX_KNOWN = 8
#: The common names and some tools' own, also after a prefix as in CARGO_HTTP_PROXY. Others, such as
#: TRUST_PROXY, mean something else. native/launcher/requests.c relies on their common ending.
_SERVER_VARIABLE = re.compile(r"(.*_)?(https?|ftp|all|socks|wss?|grpc|rsync|pip|yarn|npm_config)_proxy", re.IGNORECASE)
_EXCEPTIONS_VARIABLE = re.compile(r"(.*_)?no_proxy", re.IGNORECASE)


def is_one(name: str) -> bool:
    """Return whether a variable names a proxy, or the exceptions to it."""
    return bool(_SERVER_VARIABLE.fullmatch(name) or _EXCEPTIONS_VARIABLE.fullmatch(name))


def no_proxy(environment: Mapping[str, str]) -> str:
    """Return the value of `no_proxy`. As in most programs, the name in lower case takes precedence."""
    return environment.get("no_proxy") or environment.get("NO_PROXY", "")


def urls(environment: Mapping[str, str]) -> list[str]:
    """Return the URLs of the proxies that an environment names, without users and passwords."""
    values = (value for name, value in sorted(environment.items()) if _SERVER_VARIABLE.fullmatch(name))
    return [server.url for server in servers(values)]


def servers(texts: Iterable[str]) -> tuple[ProxyServer, ...]:
    """Parse URLs, and skip those that are invalid or repeated."""
    found: dict[str, ProxyServer] = {}
    for text in texts:
        with suppress(ValueError):
            server = proxy.parse_url(text)
            found.setdefault(server.endpoint, server)
    return tuple(found.values())[:_MAX_KNOWN]
