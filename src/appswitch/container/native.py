"""Decides which containers run natively, under plain runc without AppSwitch, and which warning the user gets.

A *plain* container has no appswitch.* label. With `engine_first`, it uses its engine's DNS and addresses.
"""

from __future__ import annotations

from typing import NamedTuple

from appswitch.container.options import ContainerOptions
from appswitch.container.spec import Document
from appswitch.model.identity import Refusal

HOST_NETWORK = (
    "a container on the host's network has no identity of its own: leave its appswitch.* labels and annotations out, "
    "or leave --network host (hostNetwork) out and publish its ports with -p"
)
_NATIVE_WARNING = (
    "{cause}, so it runs natively and those rules hold. It has no AppSwitch name, and policy cannot restrict "
    "its own connections. To run it under AppSwitch, give it any appswitch.* label or annotation"
)
_RULES_IGNORED_WARNING = (
    "{cause}, but firewall rules and routes do not apply to its connections with other programs of AppSwitch, "
    "and those that it sets itself apply to no TCP connection: use a policy, or run it with runc"
)
_EXEC_WARNING = (
    "firewall rules and routes that this exec sets do not apply to the container: "
    "use a policy, or create the container with CAP_NET_ADMIN"
)


class Mode(NamedTuple):
    """How a container runs."""

    native: bool = False  # runc runs it unchanged
    firewalled: bool = False  # its network namespace must be marked, to stay on the engine's network from now on
    warning: str = ""


def decide(options: ContainerOptions, config: Document, *, on_host: bool, firewalled: bool) -> Mode:
    """Choose the container's mode. `firewalled` says that the namespace that it joins has a firewall.

    Raises Refusal if it is on the host's network but has appswitch.* labels or annotations.
    """
    if on_host:
        if not options.plain:
            raise Refusal(HOST_NETWORK)
        return Mode(native=True)
    if _may_set_rules(config["process"]):
        cause = "this container may set firewall rules and routes (CAP_NET_ADMIN)"
    elif firewalled:
        cause = "this container shares a network namespace that has firewall rules of its own"
    else:
        return Mode()
    if options.plain and options.engine_first:
        return Mode(native=True, firewalled=True, warning=_NATIVE_WARNING.format(cause=cause))
    return Mode(warning=_RULES_IGNORED_WARNING.format(cause=cause))


def exec_warning(main: Document, process: Document) -> str:
    """Return the warning for an exec that gains CAP_NET_ADMIN, or "". A container that has it was warned at start."""
    return _EXEC_WARNING if _may_set_rules(process) and not _may_set_rules(main) else ""


def _may_set_rules(process: Document) -> bool:
    return "CAP_NET_ADMIN" in ((process.get("capabilities") or {}).get("bounding") or ())
