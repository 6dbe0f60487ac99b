"""Decides what a new container shares with the running ones of its pod. This module does no I/O.

An *engine namespace* is the network namespace that the engine made, and *siblings* are the containers in the same one.
Their programs run in a second namespace, which they share too if they have the same identity: nothing tells which of
them has sent a datagram.

After a debug container with CAP_NET_ADMIN has left and set no rules, a restarted container joins its siblings again.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_tags import is_reserved
from appswitch.model.identity import Identity, Tags, check_name, check_tags


def may_share(request: Mapping[str, Any], new: Container, identity: Identity, sibling: Container) -> bool:
    """Return whether the container that `request` registers may use the namespace of a running one."""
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

    A sibling under Landlock may have sockets that the hook does not cover, and could pass them on. Landlock also keeps
    a container with appswitch.* keys from tracing the host's processes, which would give it their network.
    """
    if sees_host_processes and not new.plain:
        return False
    return all(other.guarded for other in running if other.engine_namespace == new.engine_namespace)
