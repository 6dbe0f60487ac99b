"""Reads the environment variables by which programs find a proxy, such as `https_proxy`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress

from appswitch.model.options import proxy
from appswitch.model.options.proxy import ProxyServer

_MAX_KNOWN = 8
#: The common names, also after a tool's prefix as in CARGO_HTTP_PROXY, and some tools' own. Others, such as
#: TRUST_PROXY, mean something else. native/launcher/requests.c relies on their common ending.
_SERVER_VARIABLE = re.compile(
    r"((.*_)?(https?|ftp|all|socks)|wss?|grpc|rsync|pip|yarn|npm_config)_proxy", re.IGNORECASE
)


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
