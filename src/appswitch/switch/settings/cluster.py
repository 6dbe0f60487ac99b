"""Derives a host's membership from the settings of `up` or `join`, and from the membership that it has saved."""

import hashlib
import os
import re
import socket
from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from ipaddress import IPv4Network, ip_address

from appswitch.cluster import keys, serf
from appswitch.cluster.ring import Ring, name_of
from appswitch.cluster.router.membership import FOUNDER, UNENCRYPTED_REMEDY, Membership, choose_addresses
from appswitch.cluster.serf import SerfSettings
from appswitch.cluster.token import Token, encode, new_label
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.network import addresses
from appswitch.model.secure import tunnel
from appswitch.switch import address_range
from appswitch.switch.settings.spec import CLUSTER_SETTINGS, ClusterSpec
lazy from appswitch.linux.network import wireguard


def resolve_membership(
    spec: ClusterSpec,
    saved: Membership | None,
    default_name: Callable[[], str],
    network: IPv4Network | None = None,
) -> Membership:
    """Return the membership that `spec` asks for. Raises SwitchError if it is not possible.

    Settings that were not given keep their saved values, unless the token is for another cluster. With neither a token
    nor a saved membership, this creates a cluster with a new secret, whose virtual IPs are in `network`. That cluster
    is secure, unless `spec` declines encryption or its address is a loopback one.
    """
    token = spec.token
    if saved is not None and token is not None and token.label != saved.label:
        saved = None
    is_founder = saved is None and token is None
    enrollment = "" if is_founder else _enrollment(spec.secure, token, saved)
    is_new_member = saved is None
    has_key = token is not None and not token.pin  # otherwise an admin sends the key
    if saved is None:
        secret = token.secret if token is not None and has_key else keys.new_secret()
        saved = Membership("", token.label if token else new_label(network, spec.tunnel_range), Ring.initial(secret))
    elif token and has_key and not saved.secure and name_of(token.secret) not in (*saved.ring.known, saved.token_key):
        # Only a key that is new to this host: a token in a settings file outlives the removal of its key.
        saved = replace(saved, ring=Ring.initial(token.secret))  # the key was changed meanwhile
    membership = replace(
        saved,
        name=spec.name or saved.name or default_name(),
        interface=spec.interface or saved.interface,
        advertise=spec.advertise or saved.advertise,
        port_range=spec.port_range or saved.port_range,
        gossip_port=spec.get(ClusterSpec.gossip_port, saved.gossip_port),
        timings=spec.get(ClusterSpec.timings, saved.timings),
        seeds=tuple(dict.fromkeys([*(token.addresses if token is not None else ()), *saved.seeds])),
        serf=_serf(spec.request(), saved.serf),
        token_key=name_of(token.secret) if token is not None else saved.token_key,
        enrollment=enrollment,
        join_token=encode(token) if token is not None and token.pin else saved.join_token,
        tunnel_mtu=spec.get(ClusterSpec.tunnel_mtu, saved.tunnel_mtu),
        tunnel_ports=spec.tunnel_ports or saved.tunnel_ports,
    )
    if spec.tunnel_range not in (None, actual := tunnel.network_of(membership.label)):
        raise SwitchError(
            f"this cluster's tunnel range is {actual}, and was fixed when it was created: leave --tunnel-range out"
        )
    if spec.advertise and not spec.interface:
        # Listen at the advertised address if this host has it. Otherwise it belongs to a NAT in between.
        is_local = any(item.address == membership.advertise for item in addresses.assigned())
        membership = replace(membership, interface=membership.advertise if is_local else membership.interface)
    needs_encryption = not _is_on_loopback(membership) and not spec.declines_encryption
    if is_founder and (spec.secure or needs_encryption):
        _check_founder()
        membership = replace(membership, enrollment=FOUNDER)
    elif needs_encryption and not (is_new_member or saved.secure) and _was_on_loopback(saved):
        raise SwitchError(
            "this host's cluster is unencrypted, and has been on a loopback address so far: run `appswitch leave` to "
            f"create an encrypted one at the new address; {UNENCRYPTED_REMEDY}"
        )
    if is_new_member and (membership.enrollment or spec.tunnel_range):
        address_range.check_tunnel_range(membership.label)
    if (membership.enrollment or membership.secure) and membership.gossip_port == 65535:
        raise SwitchError("a secure cluster also uses the port after --gossip-port: choose one below 65535")
    return membership


def _is_on_loopback(membership: Membership) -> bool:
    """Return whether no other machine can reach this member. Raises SwitchError if it has no address."""
    return all(ip_address(address).is_loopback for address in choose_addresses(membership))


def _was_on_loopback(saved: Membership) -> bool:
    try:
        return bool(saved.interface) and _is_on_loopback(saved)
    except SwitchError:  # its interface is gone, which that of loopback never is
        return False


def _check_founder() -> None:
    """Raise SwitchError if this host cannot create a secure cluster."""
    if os.geteuid() != 0:
        raise SwitchError(
            "a new cluster is encrypted, which needs root and the packages wireguard-tools, iproute2 and nftables: "
            f"install those, and run this with sudo; {UNENCRYPTED_REMEDY}"
        )
    try:
        wireguard.check_tools()
    except wireguard.TunnelError as error:
        raise SwitchError(f"a new cluster is encrypted, but {error}; {UNENCRYPTED_REMEDY}") from None


def _enrollment(wants_secure: bool, token: Token | None, saved: Membership | None) -> str:
    """Return how this host gets its certificate in an existing cluster, or "" if it needs none.

    Raises SwitchError rather than let a secure host start in clear.
    """
    is_secure = saved is not None and saved.secure
    if (wants_secure or is_secure or (token is not None and token.pin)) and os.geteuid() != 0:
        raise SwitchError("a secure cluster needs root, to set up its WireGuard tunnel: run this with sudo")
    if is_secure:
        return ""
    if token is not None and token.pin:
        return encode(token)
    if wants_secure and saved is not None:
        raise SwitchError(
            "this host's cluster is not secure: leave --secure out, and convert the cluster with `appswitch trust "
            "init` and `appswitch trust enforce`; or run `appswitch leave` to create a new one"
        )
    if wants_secure:
        raise SwitchError("the token is from a cluster that is not secure: leave --secure out, or convert that cluster")
    return ""


def _serf(texts: Mapping[str, str], saved: SerfSettings | None) -> SerfSettings | None:
    try:
        return serf.resolve(texts.get("serf"), texts.get("serf_port"), texts.get("serf_join"), saved)
    except serf.SerfRefused as error:
        raise SwitchError(str(error)) from None


def default_host_name(run_dir: RunDir) -> str:
    """Return the name of a host that was not given one, in this process's network namespace."""
    return default_host_name_in(os.stat("/proc/self/ns/net").st_ino, run_dir)


def default_host_name_in(namespace: int, run_dir: RunDir) -> str:
    """Return the hostname and 4 hex digits, which are stable for a machine, a network namespace and a run directory.

    `namespace` is the namespace's inode. One in 65,536 pairs of switches with the same hostname gets the same digits.
    """
    try:
        with open("/etc/machine-id", encoding="ascii") as file:
            machine = file.read().strip()
    except OSError, UnicodeDecodeError:
        machine = ""
    digits = hashlib.sha256(os.fsencode(f"{machine} {namespace} {run_dir}")).hexdigest()[:4]
    short = re.sub(r"[^A-Za-z0-9-]", "-", socket.gethostname().partition(".")[0]).strip("-")[:50] or "host"
    return f"{short}-{digits}"


def differing_flags(first: Membership, second: Membership) -> list[str]:
    """Return the flags of `up` whose values differ between two memberships."""
    flags = {setting.attribute: setting.name for setting in CLUSTER_SETTINGS}
    names = (item.name for item in fields(first) if item.name in flags)
    return [flags[name] for name in names if getattr(first, name) != getattr(second, name)]
