"""Serves a client's HTTP/2 connection, on which only BuildKit's calls pass. The functions raise DockerError."""

import re
from functools import partial

import h11

from appswitch.features.docker.buildkit import solving
from appswitch.features.docker.buildkit.relay import CallChanges, GrpcRelay
from appswitch.features.docker.engine import BUFFER_SIZE
from appswitch.features.docker.exchange import Exchange
from appswitch.features.docker.images.catalog import ImageCatalog
from appswitch.features.docker.settings import DockerError

#: BuildKit's own services, and those with which its clients read a build's records, send traces and test a connection.
_SERVICES = (
    "moby.buildkit.v1.Control",
    "moby.buildkit.v1.frontend.LLBBridge",
    "containerd.services.content.v1.Content",
    "opentelemetry.proto.collector.trace.v1.TraceService",
    "grpc.health.v1.Health",
)
#: The version of the API since which the engine's BuildKit applies a source policy to FROM: that of Docker 25.
_HAS_SOURCE_POLICIES = (1, 44)
#: The part of HTTP/2's first bytes that looks like the head of a request of HTTP/1.
_PREFACE_HEAD = b"PRI * HTTP/2.0\r\n\r\n"
_UPGRADE = [(b"Connection", b"Upgrade"), (b"Upgrade", b"h2c")]
_SWITCHED = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"


def serve_directly(exchange: Exchange, catalog: ImageCatalog) -> None:
    """Serve a client that has begun with HTTP/2, as the engine allows since Docker 29."""
    with catalog.engine.connect() as far:
        near, unread = exchange.take_over()
        GrpcRelay(near, far, partial(changes_for, catalog)).run(_PREFACE_HEAD + unread, b"")


def serve_upgraded(exchange: Exchange, catalog: ImageCatalog) -> None:
    """Serve POST /grpc, which switches to HTTP/2."""
    exchange.read_body()
    parser = h11.Connection(h11.CLIENT)
    request = h11.Request(method="POST", target="/grpc", headers=[(b"Host", b"docker"), *_UPGRADE])
    with catalog.engine.connect() as far:
        far.sendall(b"".join(parser.send(event) or b"" for event in (request, h11.EndOfMessage())))
        while (head := parser.next_event()) is h11.NEED_DATA:
            parser.receive_data(far.recv(BUFFER_SIZE))
        if getattr(head, "status_code", None) != 101:
            raise DockerError("Docker's engine does not offer BuildKit at /grpc: build with DOCKER_BUILDKIT=0", 501)
        near, unread = exchange.take_over()
        near.sendall(_SWITCHED)
        GrpcRelay(near, far, partial(changes_for, catalog)).run(unread, parser.trailing_data[0])


def changes_for(catalog: ImageCatalog, path: str) -> CallChanges:
    """Return how the messages of a call are changed. Raises DockerError if it could reach another copy's objects."""
    match = re.fullmatch(r"/([\w.]+)/\w+", path)
    if not match or match[1] not in _SERVICES:
        raise DockerError(
            f"the call {path[:200]} is not BuildKit's, so it cannot be kept to this copy: run this command outside the "
            "copy",
            501,
        )
    tags = catalog.tags
    if tags.is_separate and path == "/moby.buildkit.v1.Control/Solve":
        return CallChanges(
            request=lambda data: solving.real_request(data, catalog.bases()),
            response=partial(solving.shown_response, tags=tags),
        )
    if tags.is_separate and path == "/moby.buildkit.v1.Control/Status":
        version = catalog.engine.ask("GET", "version")["ApiVersion"]
        if tuple(map(int, version.split("."))) < _HAS_SOURCE_POLICIES:
            return CallChanges(response=partial(solving.checked_status, bases=catalog.bases()))
        return CallChanges(response=partial(solving.shown_status, tags=tags))
    return CallChanges()
