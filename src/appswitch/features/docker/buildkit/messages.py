"""The fields of BuildKit's messages that the proxy reads or writes. Protobuf keeps all other fields as they are.

The numbers are those of api/services/control/control.proto and sourcepolicy/pb/policy.proto in moby/buildkit.
"""

from functools import cache
from typing import Any

lazy from google.protobuf import descriptor_pb2, descriptor_pool, message, message_factory

from appswitch.features.docker.settings import DockerError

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


def parse(name: str, data: bytes) -> Any:
    """Return the message of a type in _MESSAGES. Raises DockerError."""
    try:
        return message_factory.GetMessageClass(_pool().FindMessageTypeByName(name)).FromString(data)
    except message.DecodeError as error:
        raise DockerError(f"BuildKit's message {name} is malformed ({error})") from None


@cache
def _pool() -> Any:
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
