"""Reads the routes and queueing disciplines (tc(8)) that somebody has added to a container's network namespace.

Each is returned as the rtnetlink request that creates it in another namespace. The routes that an engine or the switch
sets up are left out: those on a link or through the default gateway, and the switch's default and multicast routes.
"""

import errno
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from appswitch.linux.network import netlink
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import (
    RT_TABLE_MAIN,
    RTA_DST,
    RTA_GATEWAY,
    RTA_OIF,
    RTM_NEWQDISC,
    RTM_NEWROUTE,
    RTMSG,
    RTN_THROW,
    RTN_UNICAST,
    RTNH_F_ONLINK,
    RTPROT_BOOT,
    TCA_KIND,
    Message,
)
from appswitch.linux.network.netlink_frames import attribute

#: The maximum number of routes, queueing disciplines, classes and filters that are copied.
MAX_RULES = 1024
#: The request to delete an object has the next number, and that to list them the one after it.
_RTM_NEWTCLASS = 40
_RTM_NEWTFILTER = 44
_GROUPS = 0x8 | 0x40 | 0x400  # RTMGRP_TC | RTMGRP_IPV4_ROUTE | RTMGRP_IPV6_ROUTE
_PREPEND = 0x405  # frames.CREATE without NLM_F_EXCL: the route goes before others to its destination
_RTA_PRIORITY = 6
_RTA_METRICS = 8
_RTPROT_KERNEL = 2
_TCMSG = struct.Struct("=4xiIII")  # the device's index, handle, parent, and a filter's priority and protocol
_TCA_OPTIONS = 2
_TCA_HTB_INIT = 2
_HTB_VERSION = 3
_TCA_U32_SEL = 5
_U32_STATE = (2, 9, 11)  # a filter's hash table, counters and offload flags
#: These create no classes by themselves.
_CLASSFUL = (b"htb\0", b"hfsc\0", b"drr\0", b"qfq\0")
_INDEX = struct.Struct("=I")


def watch() -> socket.socket:
    """Return a non-blocking socket that becomes readable when this namespace's routes or disciplines change."""
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    sock.bind((0, _GROUPS))
    return sock


def in_engine_namespace() -> bool:
    """Return whether the current namespace, which an engine has made, has any. Raises OSError."""
    routes = list(_routes())
    gateways = {fields.get(RTA_GATEWAY) for header, fields in routes if not header[1]} | {None}
    is_diverted = any(header[7] != RTN_UNICAST or fields.get(RTA_GATEWAY) not in gateways for header, fields in routes)
    return is_diverted or any(_disciplines({index: index for index, name in socket.if_nameindex() if name != "lo"}))


def in_program(devices: Mapping[int, int]) -> list[Message]:
    """Return those of the current namespace, which the switch has made. Raises OSError.

    `devices` has the other namespace's index for each device. What concerns any other device is left out.
    """
    messages = [*_disciplines(devices)]
    for header, fields in _routes():
        family, prefix, _, tos, table, protocol, scope, kind, flags = header
        if protocol == _RTPROT_KERNEL or is_switchs(header, fields):
            continue
        body = RTMSG.pack(family, prefix, 0, tos, table, protocol, scope, kind, flags & RTNH_F_ONLINK)
        body += b"".join(attribute(key, fields[key]) for key in (RTA_DST, RTA_GATEWAY, _RTA_METRICS) if key in fields)
        if prefix and _RTA_PRIORITY in fields:
            body += attribute(_RTA_PRIORITY, fields[_RTA_PRIORITY])
        if kind != RTN_UNICAST:
            messages.append((RTM_NEWROUTE, _PREPEND, body))
        elif index := devices.get(*_INDEX.unpack(fields.get(RTA_OIF, bytes(4)))):
            messages.append((RTM_NEWROUTE, _PREPEND, body + attribute(RTA_OIF, _INDEX.pack(index))))
    return messages


def no_default_route() -> list[Message]:
    """Return a request that disables the IPv4 default route if the current namespace has none. Raises OSError."""
    if any(header[:2] == (socket.AF_INET, 0) for header, _ in _routes()):
        return []
    return [(RTM_NEWROUTE, _PREPEND, RTMSG.pack(socket.AF_INET, 0, 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, 0, RTN_THROW, 0))]


def rerouted_families() -> set[int]:
    """Return the families in which the current namespace has an added route, or no default route. Raises OSError."""
    routes = [(header, fields) for header, fields in _routes() if header[5] != _RTPROT_KERNEL]
    added = {header[0] for header, fields in routes if not is_switchs(header, fields)}
    return added | {socket.AF_INET, socket.AF_INET6} - {header[0] for header, _ in routes if not header[1]}


def has_switchs_default_route() -> bool:
    """Return whether the first IPv4 default route of the current namespace is the switch's. Raises OSError."""
    return next((is_switchs(*route) for route in _routes() if route[0][:2] == (socket.AF_INET, 0)), False)


def remove(messages: Sequence[Message]) -> None:
    """Delete what these requests have created in the current namespace. Classes and filters go with their qdisc."""
    with netlink.RouteSocket() as route:
        for kind, _, body in messages:
            if kind in (RTM_NEWROUTE, RTM_NEWQDISC):
                with suppress(OSError):  # it has gone with its parent or device
                    route.ask((kind + 1, frames.ACK, body))


def create(messages: Sequence[Message], created: list[Message]) -> None:
    """Send the requests, each after those that it depends on, and add them to `created`. Raises OSError."""
    if len(messages) > MAX_RULES:
        raise OSError(errno.E2BIG, f"there are more than {MAX_RULES} routes and queueing rules")
    with netlink.RouteSocket() as route:
        while messages:
            failures = {}
            for message in messages:
                try:
                    route.ask(message)
                    created.append(message)
                except OSError as error:
                    failures[message] = error
            if len(failures) == len(messages):
                raise failures[messages[0]]
            messages = list(failures)


def _routes() -> Iterator[tuple[tuple[int, ...], dict[int, bytes]]]:
    """Yield the fixed fields and the attributes of each IP route in the main table."""
    for body in netlink.query(RTM_NEWROUTE + 2, frames.DUMP, bytes(RTMSG.size)):
        header = RTMSG.unpack_from(body)
        if header[0] in (socket.AF_INET, socket.AF_INET6) and header[4] == RT_TABLE_MAIN:
            yield header, frames.attributes(body, RTMSG.size)


def is_switchs(header: tuple[int, ...], fields: Mapping[int, bytes]) -> bool:
    """Return whether a route in the main table of a program's namespace is one that the switch has set up."""
    _, prefix, *_, kind, flags = header
    if kind == RTN_THROW:
        return fields.get(RTA_DST, b"\0")[0] >= 224
    return not prefix and kind == RTN_UNICAST and (RTA_GATEWAY not in fields or bool(flags & RTNH_F_ONLINK))


def _disciplines(devices: Mapping[int, int]) -> Iterator[Message]:
    """Yield the qdiscs of these devices with their classes and filters. The kernel's default ones have no handle."""
    for index, handle, parent, _, fields in _dump(RTM_NEWQDISC, 0, 0):
        if not handle or index not in devices or fields[TCA_KIND] == b"clsact\0":  # that only holds BPF hooks
            continue
        yield _request(RTM_NEWQDISC, _TCMSG.pack(devices[index], handle, parent, 0), fields)
        classes = list(_dump(_RTM_NEWTCLASS, index, handle)) if fields[TCA_KIND] in _CLASSFUL else []
        for _, class_id, class_parent, _, options in classes:
            yield _request(_RTM_NEWTCLASS, _TCMSG.pack(devices[index], class_id, class_parent, 0), options)
        for owner in (handle, *(each[1] for each in classes)):
            for _, filter_id, _, info, options in _dump(_RTM_NEWTFILTER, index, owner):
                is_u32 = options[TCA_KIND] == b"u32\0"  # its handles and first hash table are the kernel's choice
                if filter_id and (not is_u32 or _TCA_U32_SEL in frames.attributes(options[_TCA_OPTIONS], 0)):
                    header = _TCMSG.pack(devices[index], 0 if is_u32 else filter_id, owner, info)
                    yield _request(_RTM_NEWTFILTER, header, options)


def _dump(kind: int, index: int, parent: int) -> Iterator[tuple[int, int, int, int, dict[int, bytes]]]:
    for body in netlink.query(kind + 2, frames.DUMP, _TCMSG.pack(index, 0, parent, 0)):
        device, handle, its_parent, info = _TCMSG.unpack_from(body)
        yield device, handle, its_parent, info, frames.attributes(body, _TCMSG.size)


def _request(kind: int, header: bytes, fields: Mapping[int, bytes]) -> Message:
    """Return the request that creates a listed object. Some options are listed in a form that the kernel refuses."""
    name, options = fields[TCA_KIND], fields.get(_TCA_OPTIONS, b"")
    if name == b"u32\0":
        nested = frames.attributes(options, 0)
        options = b"".join(attribute(key, value) for key, value in nested.items() if key not in _U32_STATE)
    elif name == b"htb\0" and kind == RTM_NEWQDISC:
        nested = frames.attributes(options, 0)
        # The version, two settings, and a counter.
        nested[_TCA_HTB_INIT] = _INDEX.pack(_HTB_VERSION) + nested[_TCA_HTB_INIT][4:12] + bytes(8)
        options = b"".join(attribute(key, value) for key, value in nested.items())
    return (
        kind,
        frames.CREATE,
        header + attribute(TCA_KIND, name) + (attribute(_TCA_OPTIONS, options) if options else b""),
    )
