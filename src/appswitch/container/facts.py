"""What an engine knows of a container."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Facts:
    #: Its Compose service, or the engine's name for it.
    name: str
    annotations: Mapping[str, str] = field(default_factory=dict)
    #: They include the image's.
    labels: Mapping[str, str] = field(default_factory=dict)
    #: Those of `labels` that the image has too, with the same value. None if that is not known.
    image_labels: Mapping[str, str] | None = None
    #: "pod NAMESPACE/NAME", or "project NAME" if `name` is that of a Compose service.
    owner: str = ""
    #: Ports that the engine publishes, as 80/tcp.
    published: Sequence[str] = ()
    #: Ports that it leaves to us.
    expose: Sequence[str] = ()
    #: Its networks do not lead outside.
    internal: bool = False
    #: Where the engine keeps files that the container may write.
    folder: str = ""
    stop_signal: str = ""
    #: Its Compose project, also of a container of `compose run`.
    project: str = ""
    #: It is on the host's network, whatever its OCI configuration says.
    host_network: bool = False
    #: "docker", "podman", "cri", or "" if the engine is not known.
    engine: str = ""
    #: The engine's DNS server resolves the names of other containers for it, as on a user-defined network.
    engine_dns: bool = False
    pod_uid: str = ""
