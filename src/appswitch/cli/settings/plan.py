"""The switch that settings make."""

from __future__ import annotations

import os
from dataclasses import replace
from ipaddress import IPv4Network

from appswitch.cli.settings.parsers import group_id
from appswitch.cli.settings.sources import Settings as Given
from appswitch.cluster import token, underlay
from appswitch.cluster.serf import OFF
from appswitch.control.paths import RunDir
from appswitch.linux import addresses, cpus
from appswitch.model.exposure import ANY4, ANY6
from appswitch.model.gateway import CONNECTIONS, GatewaySettings
from appswitch.model.placement import MAX_DEFAULT_WORKERS
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch import address_range, membership
from appswitch.switch.membership import Membership, Wish
from appswitch.switch.registry import PER_USER
from appswitch.switch.settings import Settings
from appswitch.trap.options import ALLOW

_GROUP = "appswitch"


def switch(given: Given, run_dir: RunDir, uid: int) -> Settings:
    """The settings of a switch that is in no cluster yet."""
    mode, gid = _socket(given, uid)
    workers, per_user = given.one("workers"), given.one("per-user")
    return Settings(
        run_dir,
        IPv4Network(given.one("range") or DEFAULT_RANGE),
        int(workers) if workers else min(cpus.usable(), MAX_DEFAULT_WORKERS),
        mode,
        gid,
        tuple(given.all("share")),
        tuple(given.all("resolver")),
        memory=membership.memory_path(run_dir, os.environ, uid),
        per_user=int(per_user) if per_user else PER_USER,
        egress=given.one("egress") or ALLOW,
        gateway=_gateway(given),
        metrics=given.one("metrics") or "",
        workers_on_demand=not workers,
    )


def member(switch: Settings, given: Given) -> Settings:
    """With the cluster that is wished for, or that the last switch here was in, and its range. SwitchError."""
    wish = given.wish()
    remembered = membership.recall(switch.memory)
    network = switch.network if has_range(given) else address_range.free(address_range.taken())
    if remembered is None and not is_for_a_cluster(wish):
        if switch.gateway.wanted:
            name = "gateway" if switch.gateway.ingress else "egress-gateway"
            raise given.wrong(name, "a gateway is a member of a cluster: add --join TOKEN, or --node-interface")
        return replace(switch, network=network)
    check_here(given)
    found = membership.resolve(wish, remembered, lambda: membership.default_name(switch.run_dir), network)
    if not has_range(given):
        network = address_range.of(found.label)
    rejoining = found.continues(remembered)
    # A token in the settings file has done its job after the first join, and must not delay or stop a boot.
    must_join = wish.token is not None and not (rejoining and given.is_from_file("join"))
    return replace(switch, cluster=found, must_join=must_join, rejoining=rejoining, network=network)


def last_membership(given: Given, path: str) -> Membership | None:
    """The saved membership, unless a token names another cluster. Raises SwitchError if the file is damaged."""
    last, text = membership.recall(path), given.one("join")
    return None if last and text and token.decode(text).label != last.label else last


def has_range(given: Given) -> bool:
    """Did somebody choose the range of names' addresses?"""
    return given.found["range"].source != "default"


def check_here(given: Given) -> None:
    """SwitchError for a setting that is right, but names what this host does not have."""
    ways_in = [("gateway", wanted) for wanted in given.all("gateway") if wanted not in (ANY4, ANY6)]
    for name, wanted in [("node-interface", given.one("node-interface")), *ways_in]:
        try:
            if wanted is not None:
                underlay.choose(wanted, addresses.assigned())
        except underlay.NoAddress as error:
            raise given.wrong(name, str(error)) from None


def _gateway(given: Given) -> GatewaySettings:
    for name in ("gateway-allow", "proxy-protocol"):
        if given.all(name) and not given.all("gateway"):
            raise given.wrong(name, "it requires an ingress gateway: add --gateway, or remove it")
    return GatewaySettings(
        given.all("gateway"),
        given.one("egress-gateway") == "true",
        [(int(uid), names) for uid, names in (text.split(":") for text in given.all("gateway-allow"))],
        given.all("proxy-protocol"),
        int(given.one("gateway-connections") or CONNECTIONS),
    )


def is_for_a_cluster(wish: Wish) -> bool:
    return any(value is not None for value in (wish.token, wish.interface, wish.advertise, wish.secure)) or (
        wish.serf is not None and wish.serf != OFF
    )


def _socket(given: Given, uid: int) -> tuple[int, int | None]:
    """Mode and group of the control socket: who may start programs under this switch."""
    mode, group = given.one("socket-mode"), given.one("socket-group")
    gid = group_id(group) if group else None
    if uid == 0 and not group and mode is None:
        gid = group_id(_GROUP)
    return int(mode, 8) if mode else 0o600 if gid is None else 0o660, gid
