"""Which containers run natively under runc, and what a user is warned of when one starts. Pure."""

from __future__ import annotations

from typing import NamedTuple

from appswitch.container.options import Wishes
from appswitch.container.spec import Document
from appswitch.model.identity import Refusal

HOST_NETWORK = (
    "a container on the host's network has no identity of its own: leave its appswitch.* labels and annotations out, "
    "or leave --network host (hostNetwork) out and publish its ports with -p"
)
_NATIVE = (
    "{cause}, so it runs natively and those rules hold. It has no AppSwitch name, and policy cannot restrict "
    "its own connections. To run it under AppSwitch, give it any appswitch.* label or annotation"
)
_IGNORED = (
    "{cause}, but firewall rules and routes do not apply to its connections with other programs of AppSwitch, "
    "and those that it sets itself apply to no TCP connection: use a policy, or run it with runc"
)
_EXEC = (
    "firewall rules and routes that this exec sets do not apply to the container: "
    "use a policy, or create the container with CAP_NET_ADMIN"
)


class Mode(NamedTuple):
    """`native`: runc runs it unchanged. `firewalled`: its sandbox must be left to the engine's network from now on."""

    native: bool = False
    firewalled: bool = False
    warning: str = ""


def decide(wishes: Wishes, config: Document, *, on_host: bool, firewalled: bool) -> Mode:
    """`firewalled`: the namespace that it joins has a firewall. Raises Refusal if its keys cannot be honoured."""
    if on_host:
        if not wishes.plain:
            raise Refusal(HOST_NETWORK)
        return Mode(native=True)
    if _may_set_rules(config["process"]):
        cause = "this container may set firewall rules and routes (CAP_NET_ADMIN)"
    elif firewalled:
        cause = "this container shares a network namespace that has firewall rules of its own"
    else:
        return Mode()
    if wishes.plain and wishes.engine_first:
        return Mode(True, True, _NATIVE.format(cause=cause))
    return Mode(warning=_IGNORED.format(cause=cause))


def exec_warning(main: Document, process: Document) -> str:
    """For an exec in a container under AppSwitch. A container with CAP_NET_ADMIN was warned when it started."""
    return _EXEC if _may_set_rules(process) and not _may_set_rules(main) else ""


def _may_set_rules(process: Document) -> bool:
    return "CAP_NET_ADMIN" in ((process.get("capabilities") or {}).get("bounding") or ())
