"""A separate copy's POST /build, which serves the classic builder and the BuildKit of Docker's older clients."""

import base64
import json
from collections.abc import Callable, Collection, Iterator
from typing import Any

from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.exchange import Exchange
from appswitch.features.docker.images import archives, dockerfile, transfer
from appswitch.features.docker.images.bases import BaseImages
from appswitch.features.docker.images.catalog import ImageCatalog
from appswitch.features.docker.images.tags import ImageTags, with_tag
from appswitch.features.docker.names import BUILT_IN_NETWORKS, CONTAINERS, NETWORKS, name_of
from appswitch.features.docker.settings import DockerError, Document
lazy from appswitch.features.docker.buildkit import solving

#: Inspects the container or network that a client means, if the copy may use it.
Find = Callable[[str, str], Document | None]
_OF_CONTAINER = "container:"
_TRACE = "moby.buildkit.trace"
#: The value of the parameter `version` that selects BuildKit.
_BUILDKIT = "2"


class ImageBuild:
    """One build of a client. The methods raise DockerError.

    The classic builder gets a Dockerfile that names the private tags. Other Dockerfiles, such as those that BuildKit
    fetches from the client, cannot be changed. So such a build is *watched*: it fails if it turns to a shared image in
    place of a private one, and its result gets its tags only when the build has ended without that.
    """

    def __init__(self, exchange: Exchange, catalog: ImageCatalog, call: ApiCall) -> None:
        self._exchange = exchange
        self._catalog = catalog
        self._call = call
        self._bases = BaseImages(catalog.tags) if transfer.is_true(call.get("pull")) else catalog.bases()
        self._has_changed_dockerfile = False

    def run(self, find: Find) -> None:
        call = real_call(self._call, self._catalog.tags, self._bases.own)
        call = call.with_parameter("networkmode", _real_network(call.get("networkmode"), find))
        body = self._exchange.body()
        is_watched = not self._bases.is_empty and (call.get("version") == _BUILDKIT or bool(call.get("remote")))
        if is_watched:  # a quiet build would not report its steps
            call = call.with_parameter("t", "").with_parameter("q", "")
        elif not self._bases.is_empty:
            body = archives.rewrite(body, self._dockerfile_changes())
        with transfer.forward(self._exchange, self._catalog.engine, call, body) as reply:
            lines = map(self._shown, transfer.lines(reply))
            progress = _ending_with_error(self._tagging(lines) if is_watched else lines)
            self._exchange.stream_bytes(reply.headers, map(str.encode, progress), reply.sock)

    def _dockerfile_changes(self) -> archives.FileChanges:
        given = _parsed(self._call, "buildargs", dict)
        arguments = {key: str(value) for key, value in given.items() if value is not None}

        def change(content: bytes) -> bytes:
            self._has_changed_dockerfile = True
            return dockerfile.with_images(content, arguments, self._bases.real)

        path = self._call.get("dockerfile") or "Dockerfile"
        return dict.fromkeys([path, path.lower()] if path == "Dockerfile" else [path], change)

    def _shown(self, line: str) -> str:
        """Check a line of the progress, and return it with the client's names."""
        message = transfer.message_of(line)
        steps = [message.get("stream", "")]
        if message.get("id") == _TRACE and message.get("aux"):
            status = base64.b64decode(message["aux"])
            steps = solving.steps_of(status)
            shown = base64.b64encode(solving.shown_status(status, self._catalog.tags)).decode()
            line = transfer.line_of(message | {"aux": shown})
        for step in () if self._has_changed_dockerfile else steps:
            self._bases.check_step(step)
        return self._catalog.tags.shown(line)

    def _tagging(self, lines: Iterator[str]) -> Iterator[str]:
        """Yield the progress of a watched build, and tag its result."""
        is_quiet, image_id = transfer.is_true(self._call.get("q")), ""
        for line in lines:
            match transfer.message_of(line):
                case {"errorDetail": _}:
                    yield line
                    return
                case {"aux": {"ID": str(built)}}:
                    image_id = built
            if not is_quiet:
                yield line
        for name in [value for key, value in self._call.query if key == "t" and value and image_id]:
            self._catalog.add_tag(image_id, name)
            if not is_quiet and self._call.get("version") != _BUILDKIT:
                yield transfer.line_of({"stream": f"Successfully tagged {with_tag(name)}\n"})
        if is_quiet:
            yield transfer.line_of({"stream": f"{image_id}\n"})


def real_call(call: ApiCall, tags: ImageTags, own: Collection[str]) -> ApiCall:
    """Return a build's call with private names for its results, and for those sources of its cache that are `own`."""
    call = call._replace(query=tuple((key, tags.real(value) if key == "t" else value) for key, value in call.query))
    try:
        if outputs := _parsed(call, "outputs", list):
            for output in outputs:
                output["Attrs"] = solving.real_export(output.get("Type", ""), output.get("Attrs") or {}, tags)
            call = call.with_parameter("outputs", json.dumps(outputs))
        if sources := _parsed(call, "cachefrom", list):
            real = [tags.real(name) if with_tag(name) in own else name for name in sources]
            call = call.with_parameter("cachefrom", json.dumps(real))
    except (TypeError, AttributeError) as error:
        raise DockerError(f"a parameter of the build has the wrong type ({error})") from None
    return call


def _parsed(call: ApiCall, key: str, kind: type) -> Any:
    try:
        if isinstance(value := json.loads(call.get(key) or "null") or kind(), kind):
            return value
    except ValueError, RecursionError:
        pass
    raise DockerError(f"the build's parameter {key} is not a JSON {'array' if kind is list else 'object'}")


def _real_network(mode: str, find: Find) -> str:
    if mode.startswith(_OF_CONTAINER):
        if (container := find(CONTAINERS, reference := mode.removeprefix(_OF_CONTAINER))) is None:
            raise DockerError(f"No such container: {reference}", 404)
        return f"{_OF_CONTAINER}{container['Id']}"
    if mode and mode not in BUILT_IN_NETWORKS:
        if (network := find(NETWORKS, mode)) is None:
            raise DockerError(f"network {mode} not found", 404)
        mode = name_of(network)
    if mode == "host":
        raise DockerError(solving.HOST_NETWORK)
    return mode


def _ending_with_error(lines: Iterator[str]) -> Iterator[str]:
    """Yield the lines, and report a DockerError as the engine reports a failed build."""
    try:
        yield from lines
    except DockerError as error:
        yield transfer.line_of({"errorDetail": {"message": str(error)}, "error": str(error)})
