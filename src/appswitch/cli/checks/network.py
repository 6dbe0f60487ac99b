"""The `appswitch doctor` checks of the network. Each public function's name is the name of its check in the output."""

import os
import random
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts, from_message, name_sources
from appswitch.cli.output.formatting import Row
from appswitch.cluster.router import membership
from appswitch.cluster.router.membership import GOSSIP_PORT
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.dns import resolv_conf
from appswitch.linux.network import wireguard
from appswitch.model import switch_health
from appswitch.model.options import dns_forward
from appswitch.model.secure import tunnel_health
from appswitch.model.secure.tunnel import NETWORK as TUNNEL_NETWORK
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch import address_range
from appswitch.switch.settings.spec import ClusterSpec, SwitchSpec
from appswitch.util.text.names import format_each, group_names
lazy from appswitch.features.secure.router import identity

#: The timeout of a probe in seconds, and the maximum number of cluster members that are probed, in parallel.
PROBE_TIMEOUT, MAX_PROBED_MEMBERS = 3, 64
#: A DNS query for the root's name servers (RFC 1035, 4.1). Any reply counts as success.
_QUERY = struct.pack("!6HxHH", 1, 0x100, 1, 0, 0, 0, 2, 1)


def resolver(facts: HostFacts) -> Iterator[Finding]:
    """Check that programs resolve names by DNS, and that the upstream DNS servers answer."""
    yield from name_sources.findings()
    yield _forwarding(facts)
    path, text = resolv_conf.effective_path(), ""
    try:
        text = Path(path).read_text(errors="replace")
    except OSError as error:
        fix = "add a DNS server to that file"
        yield Finding(NOTE, f"{path} cannot be read ({error.strerror})", fix)
    configured = facts.settings.upstreams if facts.settings else ()
    for family, address in [*map(resolv_conf.parse_server, configured)] or resolv_conf.parse(text).servers:
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as sock:
                sock.settimeout(PROBE_TIMEOUT)
                sock.connect(address)
                sock.send(_QUERY)
                sock.recv(1)
            yield Finding(OK, f"the DNS server {address[0]} answers")
        except OSError as error:
            problem = f"the DNS server {address[0]}, for outside names, does not answer ({error.strerror or error})"
            yield Finding(NOTE, problem, f"correct {'the setting resolver' if configured else path}")


def _forwarding(facts: HostFacts) -> Finding:
    """Say which outside names programs may look up, according to the running switch or else the settings."""
    status, settings = facts.status, facts.settings
    setting = status.get("dns_forward") if status else settings.dns_forward if settings else dns_forward.AUTO
    if setting == dns_forward.ALLOWED:
        return Finding(OK, "programs can look up only the outside names that they may connect to")
    if setting == dns_forward.AUTO:
        return Finding(OK, "programs that may reach no outside address can look up no outside name")
    text = "without --egress-allow, a program can look up any outside name, even with --egress deny or a policy"
    if status.get("policy", {}).get("id") or (settings and settings.egress == "deny"):
        return Finding(NOTE, text, "to keep such queries on this host, set dns-forward to auto")
    return Finding(OK, f"{text} (setting dns-forward)")


def addresses(facts: HostFacts) -> Iterator[Finding]:
    """Check that the range of virtual IPs does not overlap a network of this host."""
    taken = address_range.host_networks()
    network = unused = address_range.first_free(taken)
    if facts.status:
        network = IPv4Network(facts.status.get("range", DEFAULT_RANGE))
    elif facts.settings and SwitchSpec.network in facts.settings.given:
        network = facts.settings.network
    elif saved := _saved_membership(facts):
        network = address_range.of_cluster(saved.label)
    if overlap := address_range.overlap(network, taken):
        fix = f"start the switch, on all hosts of a cluster, with --range {unused if unused != network else 'CIDR'}"
        problem = f"names get addresses in {network}, where {overlap.interface} has {overlap.network}"
        yield Finding(PROBLEM, problem, fix)
    else:
        yield Finding(OK, f"names get addresses in {network}, which no network of this host uses")


def _saved_membership(facts: HostFacts) -> membership.Membership | None:
    return membership.load(paths.membership_file(facts.run_dir, os.environ, facts.uid))


def ports(facts: HostFacts) -> Iterator[Finding]:
    """Check that the gateway's ports are open, and that the gossip port is free or held by the switch."""
    for name, problem in (facts.status.get("gateway") or {}).get("problems", {}).items():
        yield Finding(PROBLEM, f"the gateway cannot open {name}: {problem}", "free the port, or publish another")
    if own := next((row for row in facts.members if row["own"]), None):
        yield Finding(OK, f"the switch has port {own['port']} for the cluster")
    if own or facts.settings is None:
        return
    cluster, saved = facts.settings.cluster, _saved_membership(facts)
    port = cluster.get(ClusterSpec.gossip_port, saved.gossip_port if saved else GOSSIP_PORT)
    for name, kind in (("TCP", socket.SOCK_STREAM), ("UDP", socket.SOCK_DGRAM)):
        try:
            with socket.socket(socket.AF_INET, kind) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                sock.bind(("", port))
        except OSError as error:
            state = PROBLEM if saved or cluster.wants_cluster else NOTE
            fix = f"stop what `ss -tulp sport = :{port}` shows, or choose another with --gossip-port"
            yield Finding(state, f"a cluster needs {name} port {port} ({error.strerror})", fix)
            return
    yield Finding(OK, f"port {port} is free for a cluster")


def tunnel(facts: HostFacts) -> Iterator[Finding]:
    """Check this host's certificate and its tunnels to the other members of a secure cluster."""
    rows = [row for row in facts.members if row.get("tunnel") and row["state"] != "left" and not row["own"]]
    problems = facts.status.get("trust_problems", ()) if facts.status else _stored_problems(facts)
    yield from (from_message(PROBLEM, problem) for problem in problems)
    own_mtu = next((row["tunnel"].get("mtu") for row in facts.members if row["own"] and row.get("tunnel")), None)
    yield from _tunnel_findings(
        {f"{row['name']} ({row['tunnel']['endpoint']})": row["tunnel"] for row in rows}, own_mtu
    )
    if up := [row["name"] for row in rows if row["tunnel"]["state"] == "up"]:
        more = f" and {len(up) - 8} more" if len(up) > 8 else ""
        yield Finding(OK, f"the tunnel is up to {', '.join(up[:8])}{more}")
    if any(row["own"] and row.get("tunnel") for row in facts.members):
        yield from _old_wireguard()


def _old_wireguard() -> Iterator[Finding]:
    """Yield a note if an old wireguard-go serves this host's tunnel."""
    try:
        if wireguard.lacks_offload(str(TUNNEL_NETWORK)):
            text = "the tunnel's wireguard-go is old: it lacks segmentation offload, so TCP is several times slower"
            fix = "install 0.0.20231211 or later, as in Debian 13, and end the running one; the switch then restarts it"
            yield Finding(NOTE, text, fix)
    except wireguard.TunnelError as error:
        yield Finding(NOTE, f"the tunnel's device cannot be checked: {error}")


def _tunnel_findings(tunnels: dict[str, Row], own_mtu: int | None) -> Iterator[Finding]:
    """Yield one finding for each failure and each small MTU, with the hosts that have it. `tunnels` is by host."""
    failures: dict[str, tuple[Any, int]] = {}
    small_mtus = {}
    for host, state in tunnels.items():
        if state.get("fault") in tunnel_health.FAILURES:
            failures[host] = state["fault"], state["port"]
        elif own_mtu and (state["mtu"] or own_mtu) < own_mtu:
            small_mtus[host] = state["mtu"]
    for (failure, port), hosts in group_names(failures).items():
        subject = format_each(hosts)
        yield from_message(PROBLEM, tunnel_health.describe(failure, subject, port, tunnels[hosts[0]]["address"]))
    for mtu, hosts in group_names(small_mtus).items():
        yield Finding(OK, f"the path to {format_each(hosts)} carries only small packets, so its tunnel's MTU is {mtu}")


def _stored_problems(facts: HostFacts) -> Iterator[str]:
    """Yield the problems in the saved credentials that would keep a secure host's switch from starting."""
    saved = _saved_membership(facts)
    if saved is not None and saved.secure:
        try:
            credentials = identity.load(paths.membership_file(facts.run_dir, os.environ, facts.uid), saved)
            if credentials is not None and not credentials.is_member:
                yield identity.removal_message(credentials)
        except SwitchError as error:
            yield str(error)


def firewall(facts: HostFacts) -> Iterator[Finding]:
    """Check that the other members accept TCP connections. Members that are not alive are probed first."""
    others = [row for row in facts.members if not row["own"] and row["kind"] == "switch" and row["state"] != "left"]
    if any(row["state"] == switch_health.UNKNOWN for row in others):
        yield Finding(NOTE, "the other members were not tried, because this host's router does not work")
        return
    if any((row.get("tunnel") or {}).get("state") == "down" for row in others):
        return  # the other ports are reachable only through the tunnel
    tried = sorted(others, key=lambda row: (row["state"] == "alive", random.random()))[:MAX_PROBED_MEMBERS]
    addresses = {row["host"]: row["address"] for row in facts.services if row["address"] and row["protocol"] == "tcp"}
    with ThreadPoolExecutor(MAX_PROBED_MEMBERS) as pool:
        found = dict(filter(None, pool.map(lambda row: _probe_member(row, addresses.get(row["name"])), tried)))
    problems = [each._replace(text=f"{format_each(names)} {each.text}") for each, names in group_names(found).items()]
    text = f"other members answer ({len(tried)} of {len(others)} tried)" if others else "there is no other member"
    yield from problems or [Finding(OK, text)]


def _probe_member(member: Row, service_address: str | None) -> tuple[str, Finding] | None:
    """Probe a member's gossip port, and `service_address`, the real "ip:port" of a service.

    Return the subject of any problem, and the problem. Its text lacks the subject, so that members can share it.
    """
    label, port = f"{member['name']} ({member['address']})", member["port"]
    if reason := _connect_error(member["address"], port):
        fix = f"check that its switch is up, and open TCP and UDP port {port} in the firewall"
        return label, Finding(PROBLEM, f"does not answer at TCP port {port} ({reason})", fix)
    if member["state"] != "alive":
        fix = f"open UDP port {port} in both directions, and compare `appswitch key list`"
        return label, Finding(PROBLEM, f"answers by TCP, but counts as {member['state']}", fix)
    address, _, text = (service_address or "").rpartition(":")
    if service_address and (reason := _connect_error(address.strip("[]"), int(text))):
        fix = "start its switch with --port-range LO-HI, and open those ports in the firewall, for TCP and UDP"
        return f"a service on {label} at TCP port {text}", Finding(PROBLEM, f"does not answer ({reason})", fix)
    return None


def _connect_error(address: str, port: int) -> str:
    """Try a TCP connection. Return the error's text, or "" on success."""
    try:
        socket.create_connection((address, port), PROBE_TIMEOUT).close()
    except OSError as error:
        return error.strerror or str(error)
    return ""
