"""Decides which containers run natively, under plain runc without AppSwitch, and which warning the user gets.

A *plain* container has no appswitch.* label. With *scoped* names, nobody relies on its name in AppSwitch.

Only the container's own labels count, and not those of a container whose network it joins.

A container that inherits an allow list from the container whose network it joins never runs natively. It runs under
AppSwitch, or is refused if it has `CAP_NET_ADMIN` or `--privileged`, with which it could get around the list.

One that is restricted in another way, as by the switch's `--egress` or its policy, is refused.

With flat names, only a container on the host's network runs natively.
"""

from collections.abc import Callable
from typing import NamedTuple

from appswitch.features.containers.runtime.options import ContainerOptions
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.identity import Refusal, check_tags
from appswitch.model.policy import restrictions
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access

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
_NATIVE_REFUSAL = (
    "{cause}, so it would run natively, and escape {restriction}: give it any appswitch.* label or annotation to run "
    "it under AppSwitch, or start it with the runtime runc if it is meant to be exempt"
)
_HOST_WARNING = "this container is on the host's network, so it runs natively, and {restriction} does not apply to it"
_RULES_WARNING = (
    "{cause}, with which it can redirect a connection that the policy allows: leave that capability out unless you "
    "trust it as you trust root"
)


class Mode(NamedTuple):
    """How a container runs."""

    native: bool = False  # runc runs it unchanged
    firewalled: bool = False  # its network namespace has rules or may get some, so it stays on the engine's network
    warning: str = ""


def decide(
    options: ContainerOptions,
    config: Document,
    *,
    on_host: bool,
    firewalled: bool,
    find_restriction: Callable[[], str] = lambda: "",
) -> Mode:
    """Choose the container's mode. `firewalled` says that the namespace that it joins has a firewall.

    `find_restriction` names what a native container would escape, or returns "". Raises Refusal if it could undo its
    allow list, would escape that by its privileges, or is on the host's network but is not plain.
    """
    if options.enforces_allow_list and may_set_rules(config["process"]):
        raise Refusal(RULES_DEFEAT_LIST)
    if on_host:
        if not options.plain:
            raise Refusal(HOST_NETWORK)
        restriction = find_restriction()
        return Mode(native=True, warning=restriction and _HOST_WARNING.format(restriction=restriction))
    if may_set_rules(config["process"]):
        cause = "this container may set firewall rules and routes (CAP_NET_ADMIN)"
    elif firewalled:
        cause = "this container shares a network namespace that has firewall rules of its own"
    else:
        return Mode()
    if options.plain and options.scoped and not options.enforces_allow_list:  # it may have inherited a list
        if restriction := find_restriction():
            raise Refusal(_NATIVE_REFUSAL.format(cause=cause, restriction=restriction))
        return Mode(native=True, firewalled=True, warning=_NATIVE_WARNING.format(cause=cause))
    return Mode(firewalled=True, warning=_RULES_WARNING.format(cause=cause) if may_set_rules(config["process"]) else "")


def restriction_of(options: ContainerOptions, default_egress: str, access: Access, *, inherits_egress: bool) -> str:
    """Return the name of what restricts a plain container only as long as it runs under AppSwitch, or ""."""
    if inherits_egress:
        return "the appswitch.egress of the container whose network it joins"
    if default_egress != "allow":
        return f"the switch's setting egress = {default_egress}"
    name, tags = options.request["name"].lower(), check_tags(options.request["tags"])
    party = Party(name, tags=tags, uid=0, user="root", host=access.host)
    policy = access.policy
    return "the policy" if policy and restrictions.needs_switch(policy.default, policy.rules, party) else ""


def exec_warning(main: Document, process: Document) -> str:
    """Return the warning for an exec that gains CAP_NET_ADMIN, or "". A container that has it was warned at start."""
    is_new = may_set_rules(process) and not may_set_rules(main)
    return _RULES_WARNING.format(cause="this exec may set firewall rules and routes (CAP_NET_ADMIN)") if is_new else ""


def may_set_rules(process: Document) -> bool:
    return "CAP_NET_ADMIN" in ((process.get("capabilities") or {}).get("bounding") or ())
