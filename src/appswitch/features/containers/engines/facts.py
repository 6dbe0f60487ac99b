"""Describes a container alike for every engine (Docker, Podman, containerd). `engines` fills it in for `options`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Facts:
    """What an engine knows about a container. The fields are stored by name in its bundle between create and start."""

    #: The name of its Compose service, or else the engine's name for the container.
    name: str
    annotations: Mapping[str, str] = field(default_factory=dict)
    #: The container's labels, including those inherited from its image.
    labels: Mapping[str, str] = field(default_factory=dict)
    #: The entries of `labels` that the image has too, with the same value. None if the image cannot be read.
    image_labels: Mapping[str, str] | None = None
    #: "pod NAMESPACE/NAME", or "project NAME" if `name` is that of a Compose service.
    owner: str = ""
    #: The ports that the engine publishes, such as 80/tcp. `appswitch services` does not list them as published.
    published: Sequence[str] = ()
    #: The ports that the switch must publish instead of the engine, as values of --expose.
    expose: Sequence[str] = ()
    #: True if none of its networks has a route to the outside.
    internal: bool = False
    #: The engine's folder for files that the container may write.
    folder: str = ""
    stop_signal: str = ""
    #: Its Compose project. This is also set for a container of `compose run`.
    project: str = ""
    #: True if it is on the host's network, even if its OCI configuration does not show that.
    host_network: bool = False
    #: "docker", "podman", "cri", or "" if the engine is not known.
    engine: str = ""
    #: True if the engine's DNS server resolves other containers' names for it, as on a user-defined network.
    engine_dns: bool = False
    pod_uid: str = ""
    #: True if Docker or Podman connects it to a network, which may be the default bridge.
    has_network: bool = False
    #: The servers of --dns, or of Docker's setting `dns`. The engine's own DNS server, if any, forwards to them.
    upstreams: Sequence[str] = ()
    #: A pod's DNS servers and search domains, as Kubernetes has set them. The servers are None if they are not known.
    resolvers: Sequence[str] | None = None
    search_domains: Sequence[str] = ()
    #: Each name and address of --add-host, or of a pod's hosts file as Kubernetes has written it.
    extra_hosts: Sequence[Sequence[str]] = ()
    #: Each network and name by which the engine's DNS server knows it. The network "" stands for all.
    names: Sequence[Sequence[str]] = ()
    #: True if Docker or Podman manages its networks, but lists none. It must then have no address.
    is_disconnected: bool = False
    #: The digests of its image. A label with one of these values cannot come from that image.
    image_digests: Sequence[str] = ()
    #: Each network, alias and container name of Docker's --link. Only this container resolves the alias.
    links: Sequence[Sequence[str]] = ()
