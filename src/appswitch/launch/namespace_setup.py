"""Creates a program's namespaces. The program's own process does this just before exec.

The network namespace has loopback, the program's virtual addresses, and one Ethernet device that leads to the
switch's UDP relay. The mount namespace overrides resolv.conf and maps the hostname to the program. The host is not
changed. native/launcher/namespaces.c does the same in C.

An *acceptor* is a TCP listener in the namespace, which the switch uses to create connected socket pairs there. An
*engine* is Docker, Podman or containerd. A container's program also gets the addresses that its engine assigned.
"""

import errno
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from appswitch.launch import accounts, covers, engine_devices, host_files, root_files
from appswitch.launch.engine_devices import AddressWithPrefix
from appswitch.linux import libc
from appswitch.linux.isolation import namespace
from appswitch.linux.network import device, netlink, rules
from appswitch.linux.network.ethernet import Interface
from appswitch.linux.sockets.sockopt import DNS_PORT, LOOPBACK_INDEX
lazy from appswitch.linux.bpf import foreign_hooks
lazy from appswitch.linux.isolation import namespace_calls
lazy from appswitch.model.address import pack, unpack
lazy from appswitch.model.identity import link_local

#: The device that leads from the program's namespace to the relay.
DEVICE = "as0"
#: The device to imitate if a container's engine has made none. An imitation has DEVICE as its alternative name.
_NO_ENGINE_DEVICE = Interface(0, "eth0", b"", [])
#: The TCP port of the acceptors. No program serves it (tcpmux), so no bind() conflicts with it.
ACCEPTOR_PORT = 1
#: The address at which IPv4 clients are accepted for servers that listen on IPv6.
MAPPED_LOOPBACK = "::ffff:127.0.0.2"

_BACKLOG = 128
_DNS_ADDRESSES = ("127.0.0.1", "127.0.0.53", "::1")
_DOCKER_DNS = "127.0.0.11"
# Sysctls that affect programs and that the host may have tuned, but that a new namespace does not inherit.
_INHERITED_SYSCTLS = ("net/unix/max_dgram_qlen", "net/ipv4/ip_local_port_range")
_FAST_OPEN = "net/ipv4/tcp_fastopen"
# All groups of a host, and of a container with a user namespace.
_PING_GROUPS = ((0, 2147483647), (0, 65535))
_RP_FILTER = "net/ipv4/conf/all/rp_filter"
# Without a virtual IPv6 address, queries to IPv6 resolvers need a source address that replies can reach. It is marked
# deprecated, so that getaddrinfo(3) does not prefer IPv6.
LINK_LOCAL_SOURCE = "fe80::1"
# The IPv4 multicast and broadcast prefixes, and the IPv6 multicast prefix, as in model.address.is_multicast.
_MULTICAST_V4 = ("224.0.0.0", 4)
_BROADCAST = ("255.255.255.255", 32)
_MULTICAST_V6 = ("ff00::", 8)
# The largest packet that loopback supports, in bytes. It is eight times the kernel's default.
_MAX_LOOPBACK_PACKET = 524280
_NO_REMEDY = "AppSwitch does not know why; report it with the output of `uname -a`"


class NamespacePlan(NamedTuple):
    """The settings of a program's namespaces."""

    user: bool  # create a user namespace too, which a process without CAP_SYS_ADMIN needs
    addresses: list[str]  # the program's virtual addresses, IPv4 and IPv6
    nameserver: str  # the virtual address of the switch's resolver
    resolv_conf: str  # the path of the file that the program is to see as /etc/resolv.conf
    private_dir: str = ""  # a directory that the program does not need, over which its own files are mounted; or ""
    source4: str = ""  # the address that IPv4 peers see, if the program has only an IPv6 address
    hostname: str = ""  # the program's own hostname, or "" to keep the host's
    engine: Sequence[AddressWithPrefix] | None = None  # a container's addresses from its engine; None for others
    owns_port_53: bool = False  # leave port 53 on loopback to the program, and answer only at Docker's address
    as_engine: bool = False  # imitate the engine: there are only `interfaces`, with the engine's addresses
    gateway: str = ""  # the engine's IPv4 gateway, used only with `as_engine`
    interfaces: Sequence[Interface] = ()  # the engine's devices that have addresses, used only with `as_engine`
    multicast: bool = False  # IPv4 multicast and broadcast leave through the device
    traps_debuggers: bool = False  # the filter traps ptrace(), because the program may get a signal tracer
    wait_flags: int = 0  # the filter's flags, as the switch has chosen them (`seccomp.wait_flags`)
    traps_epoll: bool = False  # the filter traps epoll_ctl()
    sandbox: bool = False  # the filter also keeps the program away from other processes
    allow_renames: bool = False  # its Landlock layers let files move between folders, and so forbid mounts
    io_uring: bool = False  # the filter lets it use the rings that the switch creates
    hostname_address: str = ""  # the instance address of its own hostname, or "" if that resolves to its virtual IP
    ids: tuple[int, Sequence[int]] | None = None  # its user and groups, if this process takes them only later
    kernel_generator: bool = False  # the program runs in the host's network namespace, but has UDP in this one
    mac: bytes = b""  # the address of its device
    covers: Sequence[tuple[str, str]] = ()  # paths of the host, each with the one to mount over it

    @property
    def has_local_multicast(self) -> bool:
        """Whether multicast works among the program's processes.

        The kernel loops each datagram back to the group's members, and the relay drops the copy that the device sends.
        """
        return self.engine is None and not self.kernel_generator


class ProgramNamespace(NamedTuple):
    """The descriptors in a new namespace that the switch needs. All are non-blocking and close-on-exec."""

    device_kind: str  # for `device.write_packet`
    device_fd: int
    device_ifindex: int  # in the program's namespace
    acceptor_v4: int  # listens on 127.0.0.1, port ACCEPTOR_PORT
    acceptor_v6: int  # the same on ::1, or -1 if this host has no IPv6
    acceptor_mapped: int  # the same on MAPPED_LOOPBACK, or -1 if the kernel has no IPv6
    dns: list[int]  # UDP sockets on the program's loopback addresses, port 53
    route: list[int]  # an rtnetlink socket for `linux.network.rules`; empty if the routes for those rules are missing


class SetupError(OSError):
    """A setup step failed. The message names the step, the cause and the remedy in one sentence."""

    def __str__(self) -> str:
        return str(self.args[-1])


def build(plan: NamespacePlan) -> ProgramNamespace:
    """Move this process, which must be single-threaded, into new namespaces that follow `plan`.

    Raises SetupError if a step fails. The caller must then report it and exit, as the process may already have moved.
    """
    if plan.nameserver in plan.addresses:
        reason = f"{plan.nameserver} is the address of AppSwitch's resolver: choose another one"
        raise SetupError(errno.EADDRINUSE, reason)
    host_values = [(name, namespace.sysctl(name)) for name in _INHERITED_SYSCTLS]
    copies = root_files.read() if plan.user else {}
    account_lines = accounts.missing_lines(*(plan.ids or accounts.own_ids()), is_sandbox=plan.sandbox)
    try:
        namespace.enter(user=plan.user)
    except namespace.NamespaceError as error:
        raise SetupError(error.errno, str(error)) from None
    for name, value in host_values:
        _write_sysctl(name, value, needed=False)
    program_namespace = populate(plan)
    machine = (os.uname().nodename, plan.addresses[0]) if plan.hostname_address else None
    if plan.hostname:
        with _step(f"set the hostname to {plan.hostname}", "leave --hostname out"):
            namespace.set_hostname(plan.hostname)
            _list_on_loopback(plan.hostname_address)
    own_address = plan.hostname_address or plan.addresses[0]
    with _step(f"mount {plan.resolv_conf} over /etc/resolv.conf", "check that this user can read that file"):
        host_files.install(plan.resolv_conf, plan.private_dir, os.uname().nodename, own_address, machine)
    with _step("mount the copy's Docker socket over the engine's", "add --no-docker to `appswitch app up`"):
        covers.install(plan.covers)
    if plan.private_dir:
        root_files.install(copies, plan.private_dir)
        with suppress(OSError):  # most programs work without their user's name
            host_files.add_accounts(plan.private_dir, account_lines)
    return program_namespace


def _list_on_loopback(address: str) -> None:
    """Show an IPv4 address among the interfaces, where servers such as NATS look to recognize themselves.

    It gets no local route, because the relay decides which program receives a datagram for it.
    """
    if address and ":" not in address:
        with netlink.RouteSocket() as route:
            route.ask(netlink.address_message(LOOPBACK_INDEX, address))
            route.ask(netlink.no_local_route_message(LOOPBACK_INDEX, address))


def populate(plan: NamespacePlan) -> ProgramNamespace:
    """Create the devices, addresses and sockets in the current, empty network namespace. Raises SetupError."""
    with _step("give the program ports below 1024", "mount /proc/sys writable, or run appswitch as root"):
        try:
            _write_sysctl("net/ipv4/ip_unprivileged_port_start", "0", needed=plan.user)  # root needs no setting
        except OSError:  # /proc/sys is read-only
            namespace.keep_bind_capability()
    _turn_off_fast_open()
    if plan.engine is None:  # a container has its engine's setting
        _allow_icmp_sockets()
    with _step("create a network device", "check that this kernel has the tun or veth module"):
        imitated = next(iter(plan.interfaces), _NO_ENGINE_DEVICE)
        name, like = (imitated.name, imitated) if plan.as_engine else (DEVICE, None)
        mac = b"" if plan.as_engine else plan.mac
        multicast = plan.multicast or plan.has_local_multicast
        kind, device_fd, index = device.open_device(name, like, mac=mac, multicast=multicast)
    with netlink.RouteSocket() as route:
        with _step("bring up loopback", _NO_REMEDY):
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
            with _step(f"use {address} as the program's address", remedy):
                if plan.as_engine:
                    route.ask(netlink.local_route_message(loopback, address))
                else:
                    route.ask(*_address_messages(loopback, address))
        with _step(f"send through the device {DEVICE}", _NO_REMEDY):
            if plan.engine is None or kind in device.TUNTAP_KINDS:
                device.lengthen_queue(route, index, keep_qdisc=plan.engine is not None)
            if plan.as_engine:
                route.ask(netlink.alternative_name_message(index, DEVICE))
            if ipv6:
                _write_sysctl(f"net/ipv6/conf/{name}/accept_ra", "0", needed=False)  # do not send router solicitations
            _connect_device(route, index, plan, ipv6=ipv6)
            engine = [address for address, _ in plan.engine or () if ":" not in address]
            routes = _add_hairpin_routes(route, index, list(dict.fromkeys([*plan.addresses, *engine])))
    with _step("listen for DNS queries on the program's loopback", _NO_REMEDY):
        addresses = [address for address in _DNS_ADDRESSES if ipv6 or ":" not in address]
        if plan.engine is not None:
            addresses = [_DOCKER_DNS] if plan.owns_port_53 else [*addresses, _DOCKER_DNS]
        dns = [_bound_socket(address, DNS_PORT, socket.SOCK_DGRAM) for address in addresses]
    return ProgramNamespace(kind, device_fd, index, acceptor_v4, acceptor_v6, acceptor_mapped, dns, routes)


def _turn_off_fast_open() -> None:
    """Tell clients such as Netty not to use MSG_FASTOPEN, which the filter refuses. The bits for servers stay."""
    _write_sysctl(_FAST_OPEN, str(int(namespace.sysctl(_FAST_OPEN) or 0) & ~1), needed=False)


def _allow_icmp_sockets() -> None:
    """Let ping create its sockets. The kernel takes only a range whose ends exist in the user namespace."""
    for first, last in (*_PING_GROUPS, (os.getegid(), os.getegid())):
        with suppress(OSError):
            _write_sysctl("net/ipv4/ping_group_range", f"{first} {last}")
            return


def add_link_local_to_loopback(plan: NamespacePlan) -> None:
    """Give `lo` the link-local address that `populate` has given the device, if any. Raises OSError."""
    if not any(":" in address for address in plan.addresses):
        with netlink.RouteSocket() as route:
            for message in _address_messages(LOOPBACK_INDEX, LINK_LOCAL_SOURCE, deprecated=True):
                engine_devices.try_change(route, message)


def netlink_requests(plan: NamespacePlan, index: int, device_kind: str) -> bytes:
    """Return the rtnetlink requests of `populate` as one datagram, for a program with IPv6 that is not a container.

    The compiled launcher sends this datagram, and falls back to Python if the kernel refuses any part.
    """
    batch = netlink.Batch()
    device.lengthen_queue(batch, index)
    batch.ask(netlink.mac_address_message(index, plan.mac))
    device.bring_up(batch, index, multicast=plan.has_local_multicast, mtu=device.max_mtu(device_kind))
    _bring_up_loopback(batch, LOOPBACK_INDEX)
    for address in plan.addresses:
        batch.ask(*_address_messages(LOOPBACK_INDEX, address))
    _connect_device(batch, index, plan, ipv6=True)
    batch.ask(*_hairpin_messages(index, plan.addresses))
    return netlink.datagram(batch.messages)


def source4(address: str) -> str:
    """Return the address that IPv4 peers see instead of this IPv6 address, or "" for an IPv4 address."""
    if ":" not in address:
        return ""

    return unpack(link_local(pack(address)))


def remedy(error: OSError, otherwise: str) -> str:
    """Return the advice for an error: `otherwise`, unless descriptors ran out or a profile refuses the call."""
    if error.errno == errno.EMFILE:
        return "raise the limit of open files (`ulimit -n`)"

    return namespace_calls.advice_for(error) or otherwise


@contextmanager
def _step(action: str, advice: str) -> Iterator[None]:
    """Turn an OSError in the block into a SetupError that names the step and the remedy."""
    try:
        yield
    except SetupError:
        raise
    except OSError as error:
        raise SetupError(error.errno, f"cannot {action} ({error.strerror or error}): {remedy(error, advice)}") from None


def _bring_up_loopback(route: netlink.Requests, index: int) -> None:
    route.ask(netlink.link_message(index, up=True))
    with suppress(OSError):  # older kernels do not support such large packets
        route.ask(netlink.large_packets_message(index, _MAX_LOOPBACK_PACKET))


def _connect_device(route: netlink.Requests, index: int, plan: NamespacePlan, *, ipv6: bool) -> None:
    """Route all traffic that is not local through the device.

    The device gets the program's addresses too, because programs skip loopback when they look for their own address,
    and getaddrinfo(3) with AI_ADDRCONFIG returns no IPv4 results without one.
    """
    engine = [(address, prefix) for address, prefix in plan.engine or () if ipv6 or ":" not in address]
    addresses = [address for address, _ in engine] if plan.as_engine else plan.addresses
    if not (source := next((address for address in addresses if ":" not in address), "")):
        # Without another IPv4 address, use loopback's. route_localnet lets it cross the device.
        source = "127.0.0.1"
        route.ask(netlink.ipv4_settings_message(index, route_localnet=1))
    if plan.as_engine:
        engine_devices.update(route, index, (), plan.interfaces)
        engine_devices.set_gateway(route, index, plan.gateway)
        engine_devices.copy_link_local(route, plan.interfaces)
    # Where multicast and broadcast are unsupported, sending fails with ENETUNREACH, as on a host with no route.
    unsupported = [_BROADCAST] if plan.has_local_multicast else [_MULTICAST_V4, _BROADCAST]
    messages = [netlink.no_route_message(socket.AF_INET, *prefix) for prefix in unsupported if not plan.multicast]
    if not plan.as_engine:
        messages += (netlink.address_message(index, address) for address in (*addresses, plan.source4) if address)
        messages.append(netlink.default_route_message(index, socket.AF_INET, source))
        messages.append(netlink.pinned_route_message(index, plan.nameserver, source))  # a VPN must not swallow queries
    if ipv6:
        if not (source := next((address for address in addresses if ":" in address), "")):
            source = LINK_LOCAL_SOURCE
            messages += _address_messages(index, source, deprecated=True)
        messages.append(netlink.default_route_message(index, socket.AF_INET6, source))
        if not plan.has_local_multicast:
            messages.append(netlink.no_route_message(socket.AF_INET6, *_MULTICAST_V6))
    if messages:
        route.ask(*messages)
    if not plan.as_engine:
        engine_devices.add_addresses(route, index, engine)
    if ipv6 and not plan.has_local_multicast:
        with suppress(OSError):  # a kernel without multicast has no such route
            route.ask(netlink.no_multicast_message(index))


def _add_hairpin_routes(route: netlink.RouteSocket, index: int, addresses: list[str]) -> list[int]:
    """Add routes that let datagrams to the program's own addresses leave through the device, and arrive through it.

    Return a list with a netlink socket for `linux.network.rules`, or an empty list if the routes cannot be added.
    """
    try:
        route.ask(*_hairpin_messages(index, addresses))
        # Netlink cannot set this one. Only strict filtering (1) drops those datagrams.
        _write_sysctl(_RP_FILTER, "0", needed=namespace.sysctl(_RP_FILTER) == "1")
    except OSError:
        return []
    return [netlink.RouteSocket().detach()]


def _hairpin_messages(index: int, addresses: list[str]) -> list[netlink.Message]:
    settings = netlink.ipv4_settings_message(index, route_localnet=1, accept_local=1, rp_filter=0)
    return [settings, *rules.routes(index, ["127.0.0.1", *addresses])]


def _address_messages(index: int, address: str, *, deprecated: bool = False, prefix: int = 0) -> list[netlink.Message]:
    messages = [netlink.address_message(index, address, deprecated=deprecated, prefix=prefix)]
    if ":" in address:
        messages.append(netlink.local_route_message(index, address))
    return messages


def _acceptor_v6(address: str) -> int:
    """Open an IPv6 acceptor on this address. Return -1 if IPv6 is disabled."""
    try:
        return _bound_socket(address, ACCEPTOR_PORT, socket.SOCK_STREAM)
    except OSError as error:
        # These errors mean that IPv6 was disabled, at boot or by net.ipv6.conf.*.disable_ipv6.
        if error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            return -1
        raise


def check_bind() -> None:
    """Raise SetupError if another tool's BPF hook refuses every bind() of this process."""
    with _naming_hooks("0.0.0.0", 0), socket.socket() as sock:
        sock.bind(("", 0))


@contextmanager
def _naming_hooks(address: str, port: int) -> Iterator[None]:
    """Turn EPERM in the block into a SetupError that names the cause. A missing privilege would give EACCES."""
    try:
        yield
    except PermissionError as error:
        if error.errno != errno.EPERM:
            raise

        explanation = foreign_hooks.explain_bind(ipv6=":" in address)
        raise SetupError(error.errno, f"cannot bind port {port} of {address}, because {explanation}") from None


def _bound_socket(address: str, port: int, kind: int) -> int:
    family = netlink.family_of(address)
    with _naming_hooks(address, port), socket.socket(family, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC) as sock:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, address != MAPPED_LOOPBACK)
        if kind == socket.SOCK_DGRAM:
            # This lets a program that serves DNS itself bind 0.0.0.0, if it sets the option too.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((address, port))
        if kind == socket.SOCK_STREAM:
            sock.listen(_BACKLOG)
        return sock.detach()


def _write_sysctl(name: str, value: str, *, needed: bool = True) -> None:
    """Write a sysctl of the current network namespace. Errors are ignored unless it is `needed`."""
    try:
        with libc.closing_fd(os.open("/proc/sys/" + name, os.O_WRONLY | os.O_CLOEXEC)) as fd:
            os.write(fd, value.encode())
    except OSError:
        if needed:
            raise
