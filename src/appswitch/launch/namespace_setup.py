"""The network namespace in which a program finds itself, made by its own process just before exec.

A network namespace with loopback, the virtual addresses and one point-to-point device whose other end is the
relay's; and a mount namespace in which the host's resolv.conf is covered, and the host's own name leads to
the program. The host stays as it is. native/launcher/namespaces.c makes the same.
"""

import errno
import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.launch import engine_addresses, host_files
from appswitch.linux import device, device_settings, namespace, netlink, rules

DEVICE = "as0"
"""Name of the point-to-point device in the program's namespace."""
ENGINE_DEVICE = "eth0"
"""Its name where it stands for an engine's; DEVICE is its alternative name then."""

ACCEPTOR_PORT = 1
"""TCP port of the acceptors: one that no program serves (tcpmux), so that no bind() meets it."""
MAPPED_LOOPBACK = "::ffff:127.0.0.2"
"""Where clients of IPv4 are accepted for servers that listen on IPv6."""

_BACKLOG = 128
_LOOPBACK_INDEX = 1
_DNS_PORT = 53
_DNS_ADDRESSES = ("127.0.0.1", "127.0.0.53", "::1")
_DOCKER_DNS = "127.0.0.11"
# What the host may have tuned, programs meet, and a new network namespace does not take over.
_TAKEN_OVER = ("net/unix/max_dgram_qlen", "net/ipv4/ip_local_port_range")
_RP_FILTER = "net/ipv4/conf/all/rp_filter"
# With no virtual IPv6 address, queries to IPv6 resolvers need a source to which answers can come back. It is
# a deprecated one, so that getaddrinfo(3) does not take IPv6 for the better way to anywhere.
_LINK_LOCAL = "fe80::1"
# As model.address.is_multicast has it: multicast and the broadcast address; multicast of IPv6.
_GROUPS4, _GROUPS6 = (("224.0.0.0", 4), ("255.255.255.255", 32)), "ff00::"
# Bytes of one packet on loopback: the most that it takes, eight times as much as the kernel begins with.
_LARGE = 524280
_NO_REMEDY = "AppSwitch does not know why; report it with the output of `uname -a`"


class Plan(NamedTuple):
    """What to make."""

    user: bool
    """Put a user namespace around it: for a process without CAP_SYS_ADMIN."""
    addresses: list[str]
    """The program's virtual addresses, IPv4 and IPv6."""
    nameserver: str
    """The virtual address of the switch's resolver."""
    resolv_conf: str
    """Path of the file that the program is to see as /etc/resolv.conf."""
    aside: str = ""
    """A directory that the program has no use for: its own files lie over it. Empty: it has none."""
    source4: str = ""
    """What IPv4 peers take for its address, if it has an IPv6 one alone."""
    hostname: str = ""
    """Its own; empty: the host's."""
    engine: Sequence[engine_addresses.Prefixed] | None = None
    """Of a container: the addresses that its engine has given it."""
    owns_port_53: bool = False
    """The switch answers DNS only at Docker's address on its loopback."""
    as_engine: bool = False
    """Show the network as the engine does: the device is ENGINE_DEVICE, and lists only the engine's addresses."""
    gateway: str = ""
    """The engine's, of IPv4. It is shown with `as_engine`."""


class ProgramNamespace(NamedTuple):
    """What was made and the switch must have. All descriptors are non-blocking and close-on-exec."""

    device_kind: str
    """For device.read_packet and device.write_packet, as is `device_fd`."""
    device_fd: int
    device_ifindex: int
    """Of the program's end, in its namespace."""
    acceptor_v4: int
    """Listens for TCP on the program's 127.0.0.1, port ACCEPTOR_PORT."""
    acceptor_v6: int
    """The same on ::1; -1 when this host has no IPv6."""
    acceptor_mapped: int
    """An IPv6 socket that listens on MAPPED_LOOPBACK, which is an IPv4 address; -1 when the kernel has no IPv6."""
    dns: list[int]
    """UDP sockets on the program's loopback addresses, port 53."""
    route: list[int]
    """A NETLINK_ROUTE socket of the namespace, for `linux.rules` to be set by; none where they would lead nowhere."""


class SetupError(OSError):
    """A step failed; `str` of it is one sentence that says which, why, and what to do."""

    def __str__(self) -> str:
        return str(self.args[-1])


def build(plan: Plan) -> ProgramNamespace:
    """Make the namespaces of `plan` around this process, which must have one thread only.

    SetupError when a step fails; the process may be in the new namespaces by then: it should say so
    and exit.
    """
    if plan.nameserver in plan.addresses:
        reason = f"{plan.nameserver} is the address of AppSwitch's resolver: choose another one"
        raise SetupError(errno.EADDRINUSE, reason)
    host_values = [(name, _read_sysctl(name)) for name in _TAKEN_OVER]
    try:
        namespace.enter(user=plan.user)
    except namespace.NamespaceError as error:
        raise SetupError(error.errno, str(error)) from None
    for name, value in host_values:
        _write_sysctl(name, value, needed=False)
    made = furnish(plan)
    if plan.hostname:
        with _Step(f"set the hostname to {plan.hostname}", "leave --hostname out"):
            namespace.set_hostname(plan.hostname)
    with _Step(f"mount {plan.resolv_conf} over /etc/resolv.conf", "check that this user can read that file"):
        host_files.begin(plan.resolv_conf, plan.aside, os.uname().nodename, plan.addresses[0])
    return made


def furnish(plan: Plan) -> ProgramNamespace:
    """Give the empty network namespace that this process is in its devices, addresses and sockets. SetupError."""
    with _Step("give the program ports below 1024", "mount /proc/sys writable, or run appswitch as root"):
        try:
            _write_sysctl("net/ipv4/ip_unprivileged_port_start", "0", needed=plan.user)  # root may anyway
        except OSError:  # /proc/sys is read-only
            namespace.keep_bind_capability()
    with _Step("create a network device", "check that this kernel has the tun or veth module"):
        name = ENGINE_DEVICE if plan.as_engine else DEVICE
        end = device.open_device(name)
    with netlink.RouteSocket() as route:
        with _Step("bring up loopback", _NO_REMEDY):
            loopback = socket.if_nametoindex("lo")
            _bring_up_loopback(route, loopback)
            acceptor_v4 = _bound_socket("127.0.0.1", ACCEPTOR_PORT, socket.SOCK_STREAM)
            acceptor_v6 = _acceptor_v6("::1")
            acceptor_mapped = _acceptor_v6(MAPPED_LOOPBACK)
        ipv6 = acceptor_v6 >= 0
        for address in plan.addresses:
            remedy = "choose another one"
            if ":" in address and not ipv6:
                remedy = "IPv6 is switched off on this host; choose an IPv4 address"
            with _Step(f"use {address} as the program's address", remedy):
                if plan.as_engine:
                    route.ask(netlink.local_route_message(loopback, address))
                else:
                    route.ask(*_address_messages(loopback, address))
        with _Step(f"send through the device {DEVICE}", _NO_REMEDY):
            if plan.as_engine:
                route.ask(netlink.alternative_name_message(end.ifindex, DEVICE))
            if ipv6:
                _write_sysctl(f"net/ipv6/conf/{name}/accept_ra", "0", needed=False)  # else it would ask for a router
            _connect_device(route, end.ifindex, plan, ipv6=ipv6)
            engine = [address for address, _ in plan.engine or () if ":" not in address]
            routes = _let_out(route, end.ifindex, list(dict.fromkeys([*plan.addresses, *engine])))
    with _Step("listen for DNS queries on the program's loopback", _NO_REMEDY):
        addresses = [address for address in _DNS_ADDRESSES if ipv6 or ":" not in address]
        if plan.engine is not None:
            addresses = [_DOCKER_DNS] if plan.owns_port_53 else [*addresses, _DOCKER_DNS]
        dns = [_bound_socket(address, _DNS_PORT, socket.SOCK_DGRAM) for address in addresses]
    return ProgramNamespace(end.kind, end.fd, end.ifindex, acceptor_v4, acceptor_v6, acceptor_mapped, dns, routes)


def netlink_requests(plan: Plan, index: int) -> bytes:
    """All that `furnish` asks of rtnetlink for the device with this index, with IPv6 and without an engine.

    The compiled launcher sends this datagram, and leaves the start to Python if the kernel refuses any part.
    """
    batch = netlink.Batch()
    device.bring_up(batch, index)
    _bring_up_loopback(batch, _LOOPBACK_INDEX)
    for address in plan.addresses:
        batch.ask(*_address_messages(_LOOPBACK_INDEX, address))
    _connect_device(batch, index, plan, ipv6=True)
    batch.ask(*_let_out_messages(index, plan.addresses))
    return netlink.datagram(batch.messages)


def source4(address: str) -> str:
    """Of an IPv6 address, the IPv4 one that IPv4 peers see in its place."""
    if ":" not in address:
        return ""
    from appswitch.model.address import pack, unpack  # here, for most programs have an IPv4 address
    from appswitch.model.identity import link_local

    return unpack(link_local(pack(address)))


def remedy(error: OSError, otherwise: str) -> str:
    """What to do about it: have more descriptors if they ran out, else what is likely to help where it happened."""
    return "raise the limit of open files (`ulimit -n`)" if error.errno == errno.EMFILE else otherwise


class _Step:
    """Turns an OSError inside it into a SetupError that names the step and the remedy."""

    def __init__(self, what: str, remedy: str) -> None:
        self._what, self._remedy = what, remedy

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, OSError):
            reason, helps = error.strerror or str(error), remedy(error, self._remedy)
            raise SetupError(error.errno, f"cannot {self._what} ({reason}): {helps}") from None


def _bring_up_loopback(route: netlink.Requests, index: int) -> None:
    route.ask(netlink.link_message(index, up=True))
    with suppress(OSError):  # a kernel that knows no such packets
        route.ask(netlink.large_packets_message(index, _LARGE))


def _connect_device(route: netlink.Requests, index: int, plan: Plan, *, ipv6: bool) -> None:
    """Send through the device whatever is not local.

    It has the program's addresses, too: who looks for his own passes loopback over, and getaddrinfo(3) with
    AI_ADDRCONFIG finds no IPv4 addresses for who has none.
    """
    engine = [(address, prefix) for address, prefix in plan.engine or () if ipv6 or ":" not in address]
    addresses = [address for address, _ in engine] if plan.as_engine else plan.addresses
    source = next((address for address in addresses if ":" not in address), "")
    if not source:
        # With no other IPv4 address loopback's own must do; by this the kernel lets it cross the device.
        source = "127.0.0.1"
        route.ask(device_settings.ipv4_message(index, route_localnet=1))
    if plan.as_engine:
        engine_addresses.update(route, index, (), engine)
        if plan.gateway:
            engine_addresses.set_gateway(route, index, plan.gateway)
    # A group is nobody's here: to send to one fails at once, ENETUNREACH, as on a host without a way for it.
    messages = [
        *(netlink.no_route_message(socket.AF_INET, *group) for group in _GROUPS4),
    ]
    if not plan.as_engine:
        messages += (netlink.address_message(index, address) for address in (*addresses, plan.source4) if address)
        messages.append(netlink.default_route_message(index, socket.AF_INET, source))
    if ipv6:
        source = next((address for address in addresses if ":" in address), "")
        if not source:
            source = _LINK_LOCAL
            messages += _address_messages(index, source, deprecated=True)
        messages.append(netlink.default_route_message(index, socket.AF_INET6, source))
        messages.append(netlink.no_route_message(socket.AF_INET6, _GROUPS6, 8))
    route.ask(*messages)
    if not plan.as_engine:
        engine_addresses.update(route, index, (), engine)
    if ipv6:
        with suppress(OSError):  # there is none on a kernel without multicast
            route.ask(netlink.no_multicast_message(index))


def _let_out(route: netlink.RouteSocket, index: int, addresses: list[str]) -> list[int]:
    """Prepare the way by which datagrams to the program's own addresses can leave, and come from outside."""
    try:
        route.ask(*_let_out_messages(index, addresses))
        # Netlink cannot set this one. Only strict filtering (1) drops those datagrams.
        _write_sysctl(_RP_FILTER, "0", needed=_read_sysctl(_RP_FILTER).strip() == "1")
    except OSError:
        return []
    return [netlink.RouteSocket().detach()]


def _let_out_messages(index: int, addresses: list[str]) -> list[netlink.Message]:
    settings = device_settings.ipv4_message(index, route_localnet=1, accept_local=1, rp_filter=0)
    return [settings, *rules.routes(index, ["127.0.0.1", *addresses])]


def _address_messages(index: int, address: str, *, deprecated: bool = False) -> list[netlink.Message]:
    messages = [netlink.address_message(index, address, deprecated=deprecated)]
    if ":" in address:
        messages.append(netlink.local_route_message(index, address))
    return messages


def _acceptor_v6(address: str) -> int:
    try:
        return _bound_socket(address, ACCEPTOR_PORT, socket.SOCK_STREAM)
    except OSError as error:
        # How IPv6 shows that it was switched off, at boot and by net.ipv6.conf.*.disable_ipv6.
        if error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            return -1
        raise


def _bound_socket(address: str, port: int, kind: int) -> int:
    family = netlink.family_of(address)
    with socket.socket(family, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC) as sock:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, address != MAPPED_LOOPBACK)
        if kind == socket.SOCK_DGRAM:
            # By this a program that serves DNS itself, and sets the option too, may still bind 0.0.0.0.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((address, port))
        if kind == socket.SOCK_STREAM:
            sock.listen(_BACKLOG)
        return sock.detach()


def _read_sysctl(name: str) -> str:
    try:
        with open("/proc/sys/" + name) as file:
            return file.read()
    except OSError:
        return ""


def _write_sysctl(name: str, value: str, *, needed: bool = True) -> None:
    """/proc/sys/net shows the network namespace of whoever opens it."""
    try:
        fd = os.open("/proc/sys/" + name, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.write(fd, value.encode())
        finally:
            os.close(fd)
    except OSError:
        if needed:
            raise
