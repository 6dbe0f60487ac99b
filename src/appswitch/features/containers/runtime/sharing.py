"""Decides what a new container shares with the running ones of its pod. This module does no I/O.

An *engine namespace* is the network namespace that the engine made, and *siblings* are the containers in the same one.
Their programs do not run there, but in a second namespace that AppSwitch makes. Siblings share that second namespace
only if they have the same identity, because the relay knows a datagram's sender only by the namespace's device.

For example, a pod has the containers `app` and `metrics`, with the same name, tags and open ports. They share a
namespace, and the relay treats a datagram of either as the pod's. A third container of the pod has the additional tag
`role=admin`. If it joined them, the relay could not tell its datagrams from theirs, so a rule of the policy for
`role=admin` would apply to all three or to none. It therefore gets a namespace of its own.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_tags import is_reserved
from appswitch.model.identity import Identity, Tags, check_name, check_tags


def may_share(request: Mapping[str, Any], new: Container, identity: Identity, sibling: Container) -> bool:
    """Return whether the container that `request` registers may join a running `sibling`, which has `identity`."""
    return (
        new.engine_namespace == sibling.engine_namespace
        and check_name(request["name"]) == identity.name
        and _user_tags(check_tags(request["tags"])) == _user_tags(identity.tags)
        and _open_ports(new) == _open_ports(sibling)
        and new.private == sibling.private
    )


def _user_tags(tags: Tags) -> set[tuple[str, str]]:
    """Return the tags that do not come from the engine, which gives siblings the same ones."""
    return {(key, value) for key, value in tags if not is_reserved(key)}


def _open_ports(container: Container) -> set[str] | None:
    return None if container.ports is None else set(container.ports)


def may_use_guard(new: Container, running: Sequence[Container], *, sees_host_processes: bool) -> bool:
    """Return whether the switch's cgroup hook (`socket_guard`) may replace Landlock for a new container.

    There are two cases in which it may not:

    - A running sibling is under Landlock. That sibling may have sockets that the hook does not cover, and could pass
      one to the new container, which nothing would then keep from connecting it.
    - The container sees the host's processes, and is not *plain*: it has appswitch.* keys. Only Landlock keeps it from
      tracing one of those processes, and so from using the host's network.
    """
    if sees_host_processes and not new.plain:
        return False
    return all(other.guarded for other in running if other.engine_namespace == new.engine_namespace)
