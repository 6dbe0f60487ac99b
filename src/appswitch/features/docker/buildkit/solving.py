"""Rewrites the messages of a separate copy's build, which BuildKit calls a solve. The functions raise DockerError.

`_MESSAGES` has the fields that the proxy reads or writes. Protobuf keeps all other fields as they are. The numbers are
those of api/services/control/control.proto and sourcepolicy/pb/policy.proto in moby/buildkit.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

lazy from google.protobuf import descriptor_pb2, descriptor_pool, message, message_factory

from appswitch.features.docker.images.bases import BaseImages, hidden_advice
from appswitch.features.docker.images.tags import ImageTags, qualified
from appswitch.features.docker.settings import DockerError

HOST_NETWORK = (
    "a build on the host's network would have the machine's localhost, and so the main folder's ports: build without "
    "`--network host`, or `network: host` in a Compose file"
)
#: The exporters that write no tag into the engine, but give the client a file.
_FILE_EXPORTERS = ("docker", "local", "oci", "tar")
#: The action of a source policy's rule that replaces a source.
_CONVERT = 2
_IMAGE_SOURCE = "docker-image://"

#: For each message, the number and the type of each field. A type in a list is repeated. A map is a list of pairs.
_MESSAGES: dict[str, dict[str, tuple[int, str | list[str]]]] = {
    "Pair": {"key": (1, "string"), "value": (2, "string")},
    "SolveRequest": {
        "exporter": (3, "string"),
        "exporter_attributes": (4, ["Pair"]),
        "frontend_attributes": (7, ["Pair"]),
        "entitlements": (9, ["string"]),
        "source_policy": (12, "Policy"),
        "exporters": (13, ["Exporter"]),
    },
    "Exporter": {"type": (1, "string"), "attributes": (2, ["Pair"])},
    "Policy": {"version": (1, "int64"), "rules": (2, ["Rule"])},
    "Rule": {"action": (1, "int32"), "selector": (2, "Source"), "update": (3, "Source")},
    "Source": {"identifier": (1, "string")},
    "SolveResponse": {"results": (1, ["Pair"])},
    "StatusResponse": {"vertexes": (1, ["Vertex"]), "statuses": (2, ["VertexStatus"])},
    "Vertex": {"name": (3, "string"), "error": (7, "string")},
    "VertexStatus": {"id": (1, "string"), "name": (3, "string")},
}


def real_export(exporter: str, attributes: Mapping[str, str], tags: ImageTags) -> dict[str, str]:
    """Return the attributes of an exporter, with private names if it stores an image in the engine."""
    if exporter in _FILE_EXPORTERS or not attributes.get("name"):
        return dict(attributes)
    if attributes.get("push", "false").lower() not in ("false", "f", "0"):
        raise DockerError(
            f"{attributes['name']} would be private to this copy, and a push would give it to all copies: build and "
            "push it in a plain terminal"
        )
    return {**attributes, "name": ",".join(tags.real(name.strip()) for name in attributes["name"].split(","))}


def real_request(data: bytes, bases: BaseImages) -> bytes:
    """Rewrite a SolveRequest, so that its results get private tags, and it starts from those."""
    request, tags = parse_message("SolveRequest", data), bases.tags
    if "network.host" in request.entitlements:
        raise DockerError(HOST_NETWORK)
    exports = [(each.type, each.attributes) for each in request.exporters]
    for exporter, pairs in [(request.exporter, request.exporter_attributes), *exports]:
        real = real_export(exporter, _as_dict(pairs), tags)
        for pair in pairs:
            pair.value = real[pair.key]
    if not bases.is_empty and _as_dict(request.frontend_attributes).get("image-resolve-mode") != "pull":
        request.source_policy.version = request.source_policy.version or 1
        for name in sorted([*bases.own, *bases.hidden]):
            rule = request.source_policy.rules.add(action=_CONVERT)
            rule.selector.identifier = _IMAGE_SOURCE + qualified(name)
            # BuildKit has no message for a rule, but quotes a name that is malformed.
            rule.update.identifier = _IMAGE_SOURCE + (tags.real(name) if name in bases.own else hidden_advice(name))
    return bytes(request.SerializeToString())


def shown_response(data: bytes, tags: ImageTags) -> bytes:
    """Rewrite a SolveResponse."""
    response = parse_message("SolveResponse", data)
    for pair in response.results:
        if pair.key == "image.name":
            names = pair.value.split(",")
            pair.value = ",".join(qualified(tags.shown(name)) if tags.is_own(name) else name for name in names)
    return bytes(response.SerializeToString())


def shown_status(data: bytes, tags: ImageTags) -> bytes:
    """Rewrite a StatusResponse, which reports progress."""
    if tags.prefix.encode() not in data:
        return data
    status = parse_message("StatusResponse", data)
    for vertex in status.vertexes:
        vertex.name, vertex.error = tags.shown(vertex.name), tags.shown(vertex.error)
    for task in status.statuses:
        task.id, task.name = tags.shown(task.id), tags.shown(task.name)
    return bytes(status.SerializeToString())


def checked_status(data: bytes, bases: BaseImages) -> bytes:
    """Like `shown_status`, for an engine that ignores source policies. The build fails if it takes a wrong image."""
    for step in steps_of(data):
        bases.check_step(step)
    return shown_status(data, bases.tags)


def steps_of(data: bytes) -> list[str]:
    """Return the names of the steps in a StatusResponse."""
    return [vertex.name for vertex in parse_message("StatusResponse", data).vertexes]


def _as_dict(pairs: Any) -> dict[str, str]:
    return {pair.key: pair.value for pair in pairs}


def parse_message(name: str, data: bytes) -> Any:
    """Return the message of a type in _MESSAGES. Raises DockerError."""
    try:
        return message_factory.GetMessageClass(_descriptor_pool().FindMessageTypeByName(name)).FromString(data)
    except message.DecodeError as error:
        raise DockerError(f"BuildKit's message {name} is malformed ({error})") from None


@cache
def _descriptor_pool() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="buildkit.proto", syntax="proto3")
    for name, fields in _MESSAGES.items():
        described = file.message_type.add(name=name)
        for key, (number, kind) in fields.items():
            label, single = ("LABEL_REPEATED", kind[0]) if isinstance(kind, list) else ("LABEL_OPTIONAL", kind)
            if single in _MESSAGES:
                described.field.add(name=key, number=number, label=label, type="TYPE_MESSAGE", type_name=single)
            else:
                described.field.add(name=key, number=number, label=label, type=f"TYPE_{single.upper()}")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return pool
