"""Decides whether a container that mounts Docker's socket can use its copy's instead. This module does no I/O."""

from appswitch.features.docker.names import SOCKET_LABEL, labels_of
from appswitch.features.docker.settings import SOCKET_SUFFIX, Document

_ROOT = ("", "0", "root")
_POLICIES_AT_BOOT = ("always", "unless-stopped")
#: Root needs this capability to open a socket that belongs to the copy's user.
_CAPABILITY = {"ALL", "DAC_OVERRIDE"}


def can_be_served(user: str, restart_policy: str, added: list[str], dropped: list[str]) -> bool:
    """Return whether a container may open the copy's socket, and starts only while that exists.

    `added` and `dropped` are its capabilities, in any of the spellings that the engine accepts.
    """

    def has_capability(names: list[str]) -> bool:
        return any(name.upper().removeprefix("CAP_") in _CAPABILITY for name in names)

    may_open = user.partition(":")[0] in _ROOT and (has_capability(added) or not has_capability(dropped))
    return may_open and restart_policy not in _POLICIES_AT_BOOT


def show(container: Document) -> None:
    """Give a listed or inspected container the path that its client has asked for, in place of the copy's socket."""
    if not (asked := labels_of(container).get(SOCKET_LABEL)):
        return

    def shown_bind(bind: str) -> str:
        source, _, rest = bind.partition(":")
        return f"{asked}:{rest}" if source.endswith(SOCKET_SUFFIX) else bind

    host = container.get("HostConfig") or {}
    if host.get("Binds"):
        host["Binds"] = list(map(shown_bind, host["Binds"]))
    for mount in (*(host.get("Mounts") or ()), *(container.get("Mounts") or ())):
        if mount.get("Source", "").endswith(SOCKET_SUFFIX):
            mount["Source"] = asked
