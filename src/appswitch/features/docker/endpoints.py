"""The table that says what the proxy does with each endpoint of Docker's API. This module does no I/O."""

import re
from enum import Enum, auto
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlencode

from appswitch.features.docker.names import KINDS
from appswitch.features.docker.settings import DockerError


class ProxyAction(Enum):
    """What happens to a request. For each one with `{id}`, the object must be one that the copy may use."""

    PASS = auto()  # the request and the reply stream through
    LIST = auto()  # the reply has only the copy's objects
    INSPECT = auto()  # the reply has the client's names and ports
    CREATE = auto()  # the object gets the copy's prefix and label
    PRUNE = auto()  # only the copy's objects are removed
    START = auto()  # the container's ports are on the copy's localhost before the reply
    USE = auto()  # like PASS, and the copy gets the ports of a container that runs already
    WAIT = auto()  # like PASS, also for a container that has exited and removed itself right after its start
    STATISTICS = auto()  # the stream has the client's name
    RENAME = auto()  # the new name gets the prefix
    CONNECT = auto()  # the container in the body must be the copy's too
    COMMIT = auto()  # the container in the query must be the copy's, and the image does not inherit our labels
    EVENTS = auto()  # the stream has only the copy's events
    USAGE = auto()  # like LIST, for several kinds of objects
    UNKNOWN = auto()  # like PASS in the main copy; a separate one refuses it, because it may hold further names
    PODMAN = auto()  # refused if the engine serves Podman's own API; Docker's engine answers that it does not


#: The first row that matches counts. As in the engine, `{id}` may contain slashes, like the link `web/db`.
#: Images and builds are in `images/routes.py`.
ENDPOINTS = {
    "GET /containers/json": ProxyAction.LIST,
    "POST /containers/create": ProxyAction.CREATE,
    "POST /containers/prune": ProxyAction.PRUNE,
    "GET /containers/{id}/json": ProxyAction.INSPECT,
    "POST /containers/{id}/start": ProxyAction.START,
    "POST /containers/{id}/restart": ProxyAction.START,
    "POST /containers/{id}/attach": ProxyAction.USE,
    "GET /containers/{id}/attach/ws": ProxyAction.USE,
    "POST /containers/{id}/exec": ProxyAction.USE,
    "POST /containers/{id}/wait": ProxyAction.WAIT,
    "GET /containers/{id}/stats": ProxyAction.STATISTICS,
    "POST /containers/{id}/rename": ProxyAction.RENAME,
    "GET /containers/{id}/checkpoints": ProxyAction.PASS,
    "POST /containers/{id}/checkpoints": ProxyAction.PASS,
    "DELETE /containers/{id}/checkpoints/{checkpoint}": ProxyAction.PASS,
    "DELETE /containers/{id}": ProxyAction.PASS,
    "GET /containers/{id}/archive": ProxyAction.PASS,
    "HEAD /containers/{id}/archive": ProxyAction.PASS,
    "PUT /containers/{id}/archive": ProxyAction.PASS,
    "GET /containers/{id}/changes": ProxyAction.PASS,
    "GET /containers/{id}/export": ProxyAction.PASS,
    "GET /containers/{id}/logs": ProxyAction.PASS,
    "GET /containers/{id}/top": ProxyAction.PASS,
    "POST /containers/{id}/kill": ProxyAction.PASS,
    "POST /containers/{id}/pause": ProxyAction.PASS,
    "POST /containers/{id}/resize": ProxyAction.PASS,
    "POST /containers/{id}/stop": ProxyAction.PASS,
    "POST /containers/{id}/unpause": ProxyAction.PASS,
    "POST /containers/{id}/update": ProxyAction.PASS,
    "GET /volumes": ProxyAction.LIST,
    "POST /volumes/create": ProxyAction.CREATE,
    "POST /volumes/prune": ProxyAction.PRUNE,
    "GET /volumes/{id}": ProxyAction.INSPECT,
    "PUT /volumes/{id}": ProxyAction.PASS,
    "DELETE /volumes/{id}": ProxyAction.PASS,
    "GET /networks": ProxyAction.LIST,
    "POST /networks/create": ProxyAction.CREATE,
    "POST /networks/prune": ProxyAction.PRUNE,
    "GET /networks/{id}": ProxyAction.INSPECT,
    "POST /networks/{id}/connect": ProxyAction.CONNECT,
    "POST /networks/{id}/disconnect": ProxyAction.CONNECT,
    "DELETE /networks/{id}": ProxyAction.PASS,
    "POST /commit": ProxyAction.COMMIT,
    "GET /events": ProxyAction.EVENTS,
    "GET /system/df": ProxyAction.USAGE,
}
_ROUTES = [
    (re.compile(row.replace("{id}", "(?P<id>.+)").replace("{checkpoint}", "[^/]+"), re.DOTALL), action)
    for row, action in ENDPOINTS.items()
]
_VERSION = re.compile(r"v[0-9][0-9A-Za-z.-]*")


class ApiCall(NamedTuple):
    """A request's method and target. `pieces` are the decoded parts of its path, without the API's `version`."""

    method: str
    version: str
    pieces: tuple[str, ...]
    query: tuple[tuple[str, str], ...] = ()

    @classmethod
    def parse(cls, method: str, target: str) -> ApiCall:
        path, _, query = re.sub(r"^https?://[^/]*", "", target).partition("?")
        pieces = [piece for piece in unquote(path).split("/") if piece]
        version = pieces.pop(0) if pieces and _VERSION.fullmatch(pieces[0]) else ""
        return cls(method, version, tuple(pieces), tuple(parse_qsl(query, keep_blank_values=True)))

    @property
    def kind(self) -> str:
        return self.pieces[0] if self.pieces else ""

    @property
    def target(self) -> str:
        path = "/".join(quote(piece, safe=":@") for piece in (self.version, *self.pieces) if piece)
        return f"/{path}?{urlencode(self.query)}" if self.query else f"/{path}"

    def get(self, key: str) -> str:
        """Return the first value of a parameter, as the engine does, or ""."""
        return next((value for name, value in self.query if name == key), "")

    def with_parameter(self, key: str, value: str) -> ApiCall:
        """Return the call with another value of a parameter, or without the parameter for ""."""
        others = [pair for pair in self.query if pair[0] != key]
        return self._replace(query=(*others, (key, value)) if value else tuple(others))

    def with_object(self, reference: str, replacement: str) -> ApiCall:
        """Return the call with another name or ID in the place of `{id}`, which is now `reference`."""
        rest = self.pieces[2 + reference.count("/") :]
        return self._replace(pieces=(self.kind, *replacement.split("/"), *rest))


class Endpoint(NamedTuple):
    """A row of the table. `reference` is the name or ID that the call has in the place of `{id}`, if any."""

    action: ProxyAction
    reference: str = ""


def find(call: ApiCall) -> Endpoint:
    """Return what to do with a call. Raises DockerError if it could reach the objects of another copy."""
    if {".", ".."} & set(call.pieces):
        raise unknown(call)
    if call.kind == "libpod":
        return Endpoint(ProxyAction.PODMAN)
    line = f"{call.method} /{'/'.join(call.pieces)}"
    for route, action in _ROUTES:
        if found := route.fullmatch(line):
            return Endpoint(action, found.groupdict().get("id", ""))
    if call.kind not in KINDS:
        return Endpoint(ProxyAction.PASS)
    if not call.pieces[1:]:
        raise unknown(call)
    return Endpoint(ProxyAction.UNKNOWN, call.pieces[1])


def unknown(call: ApiCall) -> DockerError:
    """Return the refusal of a call that is not in the table."""
    line = f"{call.method} /{'/'.join(call.pieces)[:200]}"
    return DockerError(f"{line} is unknown, so it cannot be kept to this copy: run this command outside the copy", 501)
