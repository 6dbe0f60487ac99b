"""Writes the nftables table that guards a secure cluster's tunnel, and reads a table back to detect changes."""

from typing import NamedTuple

from appswitch.linux.network import netlink
from appswitch.linux.network import netlink_frames as frames

_NETLINK_NETFILTER, _NFTA_TABLE, _NFTA_GEN_ID = 12, 1, 1
_GETTABLE, _GETCHAIN, _GETRULE, _GETGEN = (10 << 8 | number for number in (1, 4, 7, 16))
_IPV4 = bytes([2, 0, 0, 0])  # nfgenmsg
_EPHEMERAL_PORTS = "/proc/sys/net/ipv4/ip_local_port_range"
#: The size of a WireGuard packet at the tunnel's smallest MTU. Up to this, fragments are the last resort.
_MAX_FRAGMENTABLE = 656

#: These chains keep the tunnel's range in the tunnel. Each prevents one case:
#:
#: - `inbound`: Linux accepts a packet for a local address on any interface. So a neighbour on the LAN could send to
#:   this host's tunnel address without encryption, or could use a member's tunnel address as its source.
#: - `connects`, first rule: a connect that began while the tunnel's route was missing has another source address than
#:   the tunnel's. It cannot succeed, so it gets a reset instead of waiting for its timeout.
#: - `connects`, second rule: the kernel's WireGuard lets routers fragment its packets, which would hide the path's MTU.
#:   So its large packets get the DF flag.
#: - `outbound`: another route, such as the default route while the device is down, would send packets in the clear.
#: - `transit`: a host that forwards packets would let other machines into the tunnel, and members into its networks.
_TABLE = """
table ip {name}
delete table ip {name}
table ip {name} {{
    chain inbound {{
        type filter hook prerouting priority -300;
        iifname != "{name}" iifname != "lo" ip saddr {network} drop
        iifname != "{name}" iifname != "lo" ip daddr {network} drop
        iifname "{name}" ip daddr != {address} drop
    }}
    chain connects {{
        type filter hook output priority 300;
        ip daddr {network} ip saddr != {address} tcp flags syn reject with tcp reset
        udp sport {port} ip length > {fragmentable} ip frag-off set 0x4000
    }}
    chain outbound {{
        type filter hook postrouting priority 300;
        oifname != "{name}" oifname != "lo" ip saddr {network} drop
        oifname != "{name}" oifname != "lo" ip daddr {network} drop
    }}
    chain transit {{
        type filter hook forward priority -300;
        oifname "{name}" drop
        iifname "{name}" drop
    }}{ports}
}}
"""
#: These chains let other members reach only AppSwitch's sockets through the tunnel. They avoid connection tracking,
#: which would slow all of the host's traffic. The chain `ports` treats a packet from the tunnel as follows, in order:
#:
#: 1. A TCP segment other than a first SYN passes, and so does ICMP.
#: 2. A packet for one of the `AdmittedPorts` passes (`accepted`). In the ranges, that requires a socket which is bound
#:    to one address (`socket wildcard 0`), so that a service of the host that listens on all addresses stays closed.
#: 3. A reply to a UDP client of this host passes. The chain `requests` has noted that client in the set `asked`.
#: 4. A SYN with the kernel generator's TCP option (253) that finds a wildcard listener is dropped. That listener may be
#:    a program's, whose port is about to be admitted, and the client's kernel repeats the SYN.
#: 5. Any other SYN for a wildcard listener, such as that of sshd, gets a reset.
#: 6. A SYN for a port in the ranges passes (`in_ranges`). `socket wildcard` has matched neither 0 nor 1 for it: the SYN
#:    is a repeated one, or meets an earlier connection in TIME_WAIT, or its listener has just closed. It must reach the
#:    listener or its successor. If there is none, the kernel sends the reset, so the client does not hang.
#: 7. Everything else is rejected.
_OWN_PORTS = """
    set asked {{
        type ipv4_addr . inet_service . inet_service; flags dynamic, timeout; timeout 2m; size 65535;
    }}
    chain requests {{
        type filter hook output priority 300;
        oifname "{name}" meta l4proto udp socket wildcard 1 update @asked {{ ip daddr . udp dport . udp sport }}
    }}
    chain ports {{
        type filter hook input priority -10;
        iifname != "{name}" accept
        tcp flags & (syn | ack) != syn accept
        ip protocol icmp accept
        ip daddr != {address} drop
        {accepted}
        ip saddr . udp sport . udp dport @asked accept
        tcp option 253 exists socket wildcard 1 drop
        meta l4proto tcp socket wildcard 1 reject with tcp reset
        {in_ranges}
        meta l4proto tcp reject with tcp reset
        reject
    }}"""


class AdmittedPorts(NamedTuple):
    """Identifies AppSwitch's sockets. Most are bound to the tunnel address itself, at a port in one of the `ranges`."""

    gossip: int
    ranges: tuple[tuple[int, int], ...]
    #: The TCP ports of its listeners that are bound to all addresses, as the host's other services are.
    wildcard: tuple[int, ...]


def ephemeral_ports() -> tuple[int, int]:
    """Return the range from which the kernel chooses ports. Raises OSError."""
    with open(_EPHEMERAL_PORTS, encoding="ascii") as file:
        low, high = map(int, file.read().split())
    return low, high


def script(name: str, network: str, address: str, port: int, own: AdmittedPorts | None) -> str:
    """Return the input for nft(8) that replaces the table. `port` is WireGuard's. Without `own`, all ports are open."""
    ports = ""
    if own is not None:
        tcp_or_udp_port = "meta l4proto { tcp, udp } th dport"
        accepted = [f"{tcp_or_udp_port} {own.gossip} accept"]
        accepted += [
            f"{tcp_or_udp_port} >= {low} th dport <= {high} socket wildcard 0 accept" for low, high in own.ranges
        ]
        if own.wildcard:
            accepted.append(f"tcp dport {{ {', '.join(map(str, own.wildcard))} }} accept")
        in_ranges = [f"tcp dport >= {low} tcp dport <= {high} accept" for low, high in own.ranges]
        join = "\n        ".join
        ports = _OWN_PORTS.format(name=name, address=address, accepted=join(accepted), in_ranges=join(in_ranges))
    return _TABLE.format(
        name=name, network=network, address=address, port=port, fragmentable=_MAX_FRAGMENTABLE, ports=ports
    )


def generation() -> int:
    """Return the number that grows by one with each change of any table. Raises OSError."""
    [body] = netlink.query(_GETGEN, frames.REQUEST, _IPV4, _NETLINK_NETFILTER)
    return int.from_bytes(frames.attributes(body, len(_IPV4))[_NFTA_GEN_ID])


def content(name: str) -> list[bytes]:
    """Return the kernel's description of a table, its chains and its rules, or [] if it is missing. Raises OSError."""
    table = name.encode() + b"\0"
    request = _IPV4 + frames.attribute(_NFTA_TABLE, table)
    return [
        body[len(_IPV4) :]
        for kind in (_GETTABLE, _GETCHAIN, _GETRULE)
        for body in netlink.query(kind, frames.DUMP, request, _NETLINK_NETFILTER)
        if frames.attributes(body, len(_IPV4)).get(_NFTA_TABLE) == table
    ]
