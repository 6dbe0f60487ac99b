"""Decides where a program's connection to a *URL*, such as `http://shop.localhost:8000`, goes.

A URL resolves to loopback, so connect() cannot tell it from the program's own localhost. Only the request names it.
`features/apps/worker/program_urls.py` gathers the inputs.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from appswitch.model.address import ANY, is_any, is_v4, loopback_like
from appswitch.model.apps import opening
from appswitch.model.identity import Identity
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.results import Decision
from appswitch.model.routing.route import Caller, Lookup, route_address
from appswitch.model.service import TCP, Service

#: The address under which a program's grants have the URLs that it has looked up. No connection is routed to it.
GRANT_ADDRESS = ANY

#: The files of programs and libraries that map `*.localhost` to loopback without asking DNS.
_RESOLVES_ITSELF = re.compile(
    r"/(?:libcurl[^/\n]*|libnss_myhostname[^/\n]*|libxul\.so|curl|chrome|chromium[^/\n]*|[a-z-]*headless[_-]shell"
    r"|msedge|electron|Cypress|bun|pycares/_cares[^/\n]*)(?: \(deleted\))?$",
    re.MULTILINE,
)


def route(caller: Caller, rows: Sequence[Service], access: Access) -> Decision:
    """Decide for the listeners behind a URL, as for a connection to their name and port.

    Their program has opened them, so they are reached even if they listen only on loopback, or in the other family.
    """
    first = rows[0]
    opened = [replace(row, bound=ANY, dual=True) for row in rows if row.port == first.port]
    return route_address(caller, Lookup(first.vip, first.port, TCP, opened, is_vip=True), access)


def visible_addresses(client: Identity, row: Service, dialed: bytes) -> tuple[bytes, bytes]:
    """Return the client's and the server's address as the server sees them. Only its own copy comes from loopback."""
    source, local = opening.visible_addresses(row, loopback_like(dialed))
    if row.vip == client.vip:
        return source, local
    server = Identity(row.name, row.vip, row.tags, row.uid)
    own_address = server.source4 if is_v4(local) else server.source6
    return client.source_for(local), own_address if is_any(row.bound) else local


def names_plain_localhost(arguments: Iterable[str], port: int) -> bool:
    """Return whether a command line names this port of plain `localhost`."""
    pattern = rf"(?<![\w.-])(?:localhost|127\.0\.0\.1|\[::1\]):{port}\b"
    return re.search(pattern, " ".join(arguments).lower()) is not None


def resolves_localhost_itself(memory_map: str) -> bool:
    """Return whether a process with this /proc/PID/maps may connect to a URL without having looked it up."""
    return _RESOLVES_ITSELF.search(memory_map) is not None
