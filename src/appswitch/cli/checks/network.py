"""Checks of the network: the resolver, the range of virtual addresses, this host's ports, the way to other members."""

from __future__ import annotations

import os
import random
import re
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from appswitch.cli.checks import NOTE, OK, PROBLEM, Facts, Finding, Row, of_sentence
from appswitch.control.errors import SwitchError
from appswitch.dns import resolv_conf
from appswitch.model.tunnel import DEVICES
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch import address_range, membership
from appswitch.switch.settings.spec import GOSSIP_PORT, ClusterSpec, SwitchSpec

#: Seconds for an answer, and how many members are tried, all at once.
PATIENCE, MEMBERS = 3, 64
_NSSWITCH = Path("/etc/nsswitch.conf")
#: A query for the name servers of the root (RFC 1035, 4.1). Any answer will do.
_QUERY = struct.pack("!6HxHH", 1, 0x100, 1, 0, 0, 0, 2, 1)


def resolver(facts: Facts) -> Iterator[Finding]:
    with suppress(FileNotFoundError):
        sources = re.search(r"^\s*hosts:([^#\n]*)", _NSSWITCH.read_text(errors="replace"), re.MULTILINE)
        if sources and "dns" not in sources[1].split():
            yield Finding(
                PROBLEM, "programs do not use DNS, so names do not resolve", f"add dns to hosts in {_NSSWITCH}"
            )
    text = ""
    try:
        text = Path(resolv_conf.HOST).read_text(errors="replace")
    except OSError as error:
        yield Finding(NOTE, f"{resolv_conf.HOST} cannot be read ({error.strerror})", "add a DNS server to that file")
    given = facts.settings.upstreams if facts.settings else ()
    for family, address in [*map(resolv_conf.parse_server, given)] or resolv_conf.parse(text).servers:
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as sock:
                sock.settimeout(PATIENCE)
                sock.connect(address)
                sock.send(_QUERY)
                sock.recv(1)
            yield Finding(OK, f"the DNS server {address[0]} answers")
        except OSError as error:
            yield Finding(
                NOTE,
                f"the DNS server {address[0]}, for outside names, does not answer ({error.strerror or error})",
                f"correct {'the setting resolver' if given else resolv_conf.HOST}",
            )


def addresses(facts: Facts) -> Iterator[Finding]:
    taken = address_range.host_networks()
    network = other = address_range.first_free(taken)
    if facts.status:
        network = IPv4Network(facts.status.get("range", DEFAULT_RANGE))
    elif facts.settings and SwitchSpec.network in facts.settings.given:
        network = facts.settings.network
    elif remembered := _remembered(facts):
        network = address_range.of_cluster(remembered.label)
    if found := address_range.overlap(network, taken):
        yield Finding(
            PROBLEM,
            f"names get addresses in {network}, where {found.interface} has {found.network}",
            f"start the switch, on all hosts of a cluster, with --range {other if other != network else 'CIDR'}",
        )
    else:
        yield Finding(OK, f"names get addresses in {network}, which no network of this host uses")


def _remembered(facts: Facts) -> membership.Membership | None:
    return membership.load(membership.file_path(facts.run_dir, os.environ, facts.uid))


def ports(facts: Facts) -> Iterator[Finding]:
    for name, problem in (facts.status.get("gateway") or {}).get("problems", {}).items():
        yield Finding(PROBLEM, f"the gateway cannot open {name}: {problem}", "free the port, or publish another")
    if own := next((row for row in facts.members if row["own"]), None):
        yield Finding(OK, f"the switch has port {own['port']} for the cluster")
    if own or facts.settings is None:
        return
    cluster, remembered = facts.settings.cluster, _remembered(facts)
    port = cluster.get(ClusterSpec.gossip_port, remembered.gossip_port if remembered else GOSSIP_PORT)
    for name, kind in (("TCP", socket.SOCK_STREAM), ("UDP", socket.SOCK_DGRAM)):
        try:
            with socket.socket(socket.AF_INET, kind) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                sock.bind(("", port))
        except OSError as error:
            yield Finding(
                PROBLEM if remembered or cluster.wants_cluster else NOTE,
                f"a cluster needs {name} port {port} ({error.strerror})",
                f"stop what `ss -tulp sport = :{port}` shows, or choose another with --gossip-port",
            )
            return
    yield Finding(OK, f"port {port} is free for a cluster")


def tunnel(facts: Facts) -> Iterator[Finding]:
    rows = [row for row in facts.members if row.get("tunnel") and row["state"] != "left"]
    problems = facts.status.get("trust_problems", ()) if facts.status else _stored_problems(facts)
    yield from (of_sentence(PROBLEM, sentence) for sentence in problems)
    for row in (row for row in rows if row["tunnel"]["state"] == "down" and not row["own"]):
        yield Finding(
            PROBLEM,
            f"the tunnel to {row['name']} ({row['tunnel']['endpoint']}) is down",
            f"check that its switch is up; in its firewall, open TCP and UDP port {row['tunnel']['port']}, and all "
            f"input on {DEVICES}",
        )
    if up := [row["name"] for row in rows if row["tunnel"]["state"] == "up" and not row["own"]]:
        more = f" and {len(up) - 8} more" if len(up) > 8 else ""
        yield Finding(OK, f"the tunnel is up to {', '.join(up[:8])}{more}")


def _stored_problems(facts: Facts) -> Iterator[str]:
    """What would keep a secure host's switch from starting."""
    remembered = _remembered(facts)
    if remembered is not None and remembered.secure:
        from appswitch.switch.router.secure import identity  # here, because it loads X.509

        try:
            known = identity.load(membership.file_path(facts.run_dir, os.environ, facts.uid), remembered)
            if known is not None and not known.is_member:
                yield identity.removed(known)
        except SwitchError as error:
            yield str(error)


def firewall(facts: Facts) -> Iterator[Finding]:
    others = [row for row in facts.members if not row["own"] and row["kind"] == "switch" and row["state"] != "left"]
    if any((row.get("tunnel") or {}).get("state") == "down" for row in others):
        return  # the other ports are inside the tunnel
    tried = sorted(others, key=lambda row: (row["state"] == "alive", random.random()))[:MEMBERS]
    real = {row["host"]: row["address"] for row in facts.services if row["address"] and row["protocol"] == "tcp"}
    with ThreadPoolExecutor(MEMBERS) as pool:
        found = sorted(filter(None, pool.map(lambda row: _obstacle(row, real.get(row["name"])), tried)))
    text = f"other members answer ({len(tried)} of {len(others)} tried)" if others else "there is no other member"
    yield from found or [Finding(OK, text)]


def _obstacle(member: Row, real: str | None) -> Finding | None:
    """`real`: the address and port of one of the member's services."""
    who, port = f"{member['name']} ({member['address']})", member["port"]
    if reason := _unreached(member["address"], port):
        mend = f"check that its switch is up, and open TCP and UDP port {port} in the firewall"
        return Finding(PROBLEM, f"{who} does not answer at TCP port {port} ({reason})", mend)
    if member["state"] != "alive":
        mend = f"open UDP port {port} in both directions, and compare `appswitch key list`"
        return Finding(PROBLEM, f"{who} answers by TCP, but counts as {member['state']}", mend)
    address, _, text = (real or "").rpartition(":")
    if real and (reason := _unreached(address.strip("[]"), port := int(text))):
        mend = "start its switch with --port-range LO-HI, and open those ports in the firewall, for TCP and UDP"
        return Finding(PROBLEM, f"a service on {who} does not answer at TCP port {port} ({reason})", mend)
    return None


def _unreached(address: str, port: int) -> str:
    try:
        socket.create_connection((address, port), PATIENCE).close()
    except OSError as error:
        return error.strerror or str(error)
    return ""
