"""A separate copy's POST /build, which serves the classic builder and the BuildKit of Docker's older clients."""

import base64
import json
import re
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Any

from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.exchange import Exchange
from appswitch.features.docker.images import archives, dockerfile, transfer
from appswitch.features.docker.images.catalog import ImageCatalog
from appswitch.features.docker.images.tags import ImageTags, with_tag
from appswitch.features.docker.names import BUILT_IN_NETWORKS, CONTAINERS, NETWORKS, name_of
from appswitch.features.docker.settings import DockerError, Document
lazy from appswitch.features.docker.buildkit import solving

#: Inspects the container or network that a client means, if the copy may use it.
Find = Callable[[str, str], Document | None]
_OF_CONTAINER = "container:"
_TRACE = "moby.buildkit.trace"
#: How each builder reports that it turns to an image.
_USED_IMAGE = re.compile(r"(?:load metadata for|^Step \d+/\d+ : (?i:FROM)(?: --\S+)*) (\S+)")


def build(exchange: Exchange, catalog: ImageCatalog, call: ApiCall, find: Find) -> None:
    """Answer the request. Raises DockerError."""
    tags, own = catalog.tags, catalog.own_tags()
    call = real_call(call, tags, own).with_parameter("networkmode", _real_network(call.get("networkmode"), find))
    bases = set() if transfer.is_true(call.get("pull")) else own
    has_dockerfile = call.get("version") != "2" and not call.get("remote")
    body = exchange.body()
    if bases and has_dockerfile:
        body = archives.rewrite(body, _dockerfile_changes(call, tags, bases))
    with transfer.forward(exchange, catalog.engine, call, body) as stream:
        progress = _shown_progress(transfer.lines(stream), tags, () if has_dockerfile else bases)
        exchange.stream_bytes(stream.headers, map(str.encode, progress), stream.sock)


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


def _dockerfile_changes(call: ApiCall, tags: ImageTags, own: Collection[str]) -> archives.FileChanges:
    def replace(name: str) -> str | None:
        return tags.real(name) if with_tag(name) in own else None

    arguments = {key: str(value) for key, value in _parsed(call, "buildargs", dict).items() if value is not None}
    change = partial(dockerfile.with_images, arguments=arguments, replace=replace)
    path = call.get("dockerfile") or "Dockerfile"
    return dict.fromkeys([path, path.lower()] if path == "Dockerfile" else [path], change)


def _shown_progress(lines: Iterator[str], tags: ImageTags, unreachable: Collection[str]) -> Iterator[str]:
    """Yield the lines with the client's names. End the build if it needs a private tag that is `unreachable`."""
    for line in lines:
        steps = []
        if line.startswith("{") and (unreachable or _TRACE in line):
            message = json.loads(line)
            steps = [message.get("stream", "")]
            if message.get("id") == _TRACE and message.get("aux"):
                status = base64.b64decode(message["aux"])
                steps = solving.steps_of(status)
                message["aux"] = base64.b64encode(solving.shown_status(status, tags)).decode()
                line = json.dumps(message) + "\r\n"
        for name in (with_tag(name) for step in steps for name in _USED_IMAGE.findall(step)):
            if name in unreachable:
                yield _refusal(name)
                return
        yield tags.shown(line)


def _refusal(name: str) -> str:
    text = (
        f"this build cannot start from this copy's image {name}, because AppSwitch does not get its Dockerfile: build "
        "from a local folder, with Buildx or with DOCKER_BUILDKIT=0"
    )
    return json.dumps({"errorDetail": {"message": text}, "error": text}) + "\r\n"
