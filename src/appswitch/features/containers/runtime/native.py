"""Decides which containers run natively, under plain runc without AppSwitch, and which warning the user gets.

A *plain* container has no appswitch.* label. With *scoped* names, nobody relies on its name in AppSwitch.

Only the container's own labels count, and not those of a container whose network it joins.

A container that inherits an allow list from the container whose network it joins never runs natively. It runs under
AppSwitch, or is refused if it has `CAP_NET_ADMIN` or `--privileged`, with which it could get around the list.

With flat names, only a container on the host's network runs natively.
"""

from typing import NamedTuple

from appswitch.features.containers.runtime.options import ContainerOptions
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.identity import Refusal

HOST_NETWORK = (
    "a container on the host's network has no identity of its own: leave its appswitch.* labels and annotations out, "
    "or leave --network host (hostNetwork) out and publish its ports with -p"
)
RULES_DEFEAT_LIST = (
    "appswitch.egress-allow cannot be enforced with CAP_NET_ADMIN, because firewall rules can redirect an allowed "
    "connection: leave that capability and --privileged out, or use appswitch.egress-audit"
)
_NATIVE_WARNING = (
    "{cause}, so it runs natively and those rules hold. It has no AppSwitch name, and policy cannot restrict "
    "its own connections. To run it under AppSwitch, give it any appswitch.* label or annotation"
)
_ROUTES_WARNING = (
    "{cause}. Those hold, but devices that it adds itself carry no TCP connection: run it with runc if it needs them"
)


class Mode(NamedTuple):
    """How a container runs."""

    native: bool = False  # runc runs it unchanged
    firewalled: bool = False  # its network namespace has rules or may get some, so it stays on the engine's network
    warning: str = ""


def decide(options: ContainerOptions, config: Document, *, on_host: bool, firewalled: bool) -> Mode:
    """Choose the container's mode. `firewalled` says that the namespace that it joins has a firewall.

    Raises Refusal if it could undo its allow list, or is on the host's network but is not plain.
    """
    if options.enforces_allow_list and may_set_rules(config["process"]):
        raise Refusal(RULES_DEFEAT_LIST)
    if on_host:
        if not options.plain:
            raise Refusal(HOST_NETWORK)
        return Mode(native=True)
    if may_set_rules(config["process"]):
        cause = "this container may set firewall rules and routes (CAP_NET_ADMIN)"
    elif firewalled:
        cause = "this container shares a network namespace that has firewall rules of its own"
    else:
        return Mode()
    if options.plain and options.scoped and not options.enforces_allow_list:  # it may have inherited a list
        return Mode(native=True, firewalled=True, warning=_NATIVE_WARNING.format(cause=cause))
    return Mode(
        firewalled=True, warning=_ROUTES_WARNING.format(cause=cause) if may_set_rules(config["process"]) else ""
    )


def exec_warning(main: Document, process: Document) -> str:
    """Return the warning for an exec that gains CAP_NET_ADMIN, or "". A container that has it was warned at start."""
    is_new = may_set_rules(process) and not may_set_rules(main)
    return _ROUTES_WARNING.format(cause="this exec may set firewall rules and routes (CAP_NET_ADMIN)") if is_new else ""


def may_set_rules(process: Document) -> bool:
    return "CAP_NET_ADMIN" in ((process.get("capabilities") or {}).get("bounding") or ())
