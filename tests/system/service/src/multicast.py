"""Helpers with which an actor joins multicast groups and sends to them."""

import os
import socket as sockets

GROUP_PORT = 7400


def group_socket(group):
    return sockets.socket(sockets.AF_INET6 if ":" in group else sockets.AF_INET, sockets.SOCK_DGRAM)


def join(group):
    """Return a socket that has joined the group on the default interface."""
    sock = group_socket(group)
    sock.settimeout(30)
    sock.bind(("", GROUP_PORT))
    request = sockets.inet_pton(sock.family, group) + bytes(4)
    if sock.family == sockets.AF_INET:
        sock.setsockopt(sockets.IPPROTO_IP, sockets.IP_ADD_MEMBERSHIP, request)
    else:
        sock.setsockopt(sockets.IPPROTO_IPV6, sockets.IPV6_JOIN_GROUP, request)
    return sock


def announce(group, data):
    with group_socket(group) as sock:
        sock.sendto(data, (group, GROUP_PORT))


def announce_from_child(group, data):
    if (child := os.fork()) == 0:
        try:
            announce(group, data)
        finally:
            os._exit(0)
    os.waitpid(child, 0)


def has_multicast_flag():
    """Return whether the device has IFF_MULTICAST, without which libraries skip it."""
    with open("/sys/class/net/as0/flags") as file:
        return bool(int(file.read(), 16) & 0x1000)
