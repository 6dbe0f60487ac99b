"""Sets each socket option on a listener, before and after listen(), and prints what it and an accepted socket report.

`listener_options.py call` is the client, which runs as another program. `listener_options.py OPTIONS` is the server,
where OPTIONS is a JSON object with the level and number of each name.
"""

import ctypes
import errno
import json
import socket
import struct
import sys
import time
from socket import AF_INET, AF_INET6, IPPROTO_IPV6, SOL_SOCKET

CALLER = ("127.0.0.1", 7000)
LOOPBACK = {AF_INET: "127.0.0.1", AF_INET6: "::1"}
_libc = ctypes.CDLL(None, use_errno=True)
_ACCEPT_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0xFFFFFFFF))
_TIMEOUT = struct.pack("qq", 100, 0)
_MD5_KEY = struct.pack("H2x4s120xBBHi80s", AF_INET, socket.inet_aton("192.0.2.1"), 0, 0, 3, 0, b"key")
#: The values to set, where that is not 1. None of them is the default, or keeps the client out.
VALUES = {
    **dict.fromkeys(("SO_RCVTIMEO", "SO_SNDTIMEO", "SO_RCVTIMEO_NEW", "SO_SNDTIMEO_NEW"), _TIMEOUT),
    **dict.fromkeys(("SO_SNDBUF", "SO_RCVBUF", "SO_SNDBUFFORCE", "SO_RCVBUFFORCE", "TCP_WINDOW_CLAMP"), 50_000),
    **dict.fromkeys(("TCP_MD5SIG", "TCP_MD5SIG_EXT"), _MD5_KEY),
    **dict.fromkeys(("IP_MULTICAST_LOOP", "IP_MULTICAST_ALL", "IPV6_MULTICAST_LOOP", "IPV6_MULTICAST_ALL"), 0),
    **dict.fromkeys(("IP_MTU_DISCOVER", "IPV6_MTU_DISCOVER", "IPV6_AUTOFLOWLABEL", "TCP_QUICKACK", "SO_TXREHASH"), 0),
    **dict.fromkeys(("IP_TOS", "IPV6_TCLASS", "SO_TIMESTAMPING", "SO_TIMESTAMPING_NEW"), 16),
    **dict.fromkeys(("IP_TTL", "IPV6_UNICAST_HOPS", "TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_LINGER2"), 44),
    **dict.fromkeys(("TCP_USER_TIMEOUT", "TCP_RTO_MAX_MS", "TCP_RTO_MIN_US", "TCP_DELACK_MAX_US"), 100_000),
    **dict.fromkeys(("IP_UNICAST_IF", "IPV6_UNICAST_IF"), socket.htonl(1)),
    "SO_RCVLOWAT": 2,
    "TCP_REPAIR": 0,
    "SO_LINGER": struct.pack("ii", 1, 3),
    "SO_BINDTODEVICE": b"lo",
    "SO_ATTACH_FILTER": struct.pack("HP", 1, ctypes.addressof(_ACCEPT_ALL)),
    "SO_MAX_PACING_RATE": 1 << 30,
    "SO_TXTIME": struct.pack("iI", time.CLOCK_MONOTONIC, 0),
    "SO_RESERVE_MEM": 4096,
    "IP_OPTIONS": b"\1\1\1\0",
    "IP_LOCAL_PORT_RANGE": struct.pack("HH", 40_000, 50_000),
    "IPV6_MTU": 1400,
    "IPV6_ADDR_PREFERENCES": 2,
    "TCP_MAXSEG": 1000,
    "TCP_CONGESTION": b"reno",
    "TCP_ULP": b"tls",
    "TCP_FASTOPEN_KEY": b"0123456789abcdef",
}
#: These can only be set, so their effect is read by another option.
READ_BY = {"SO_SNDBUFFORCE": socket.SO_SNDBUF, "SO_RCVBUFFORCE": socket.SO_RCVBUF}
#: These report something else for each socket, so only their success is compared.
UNSTEADY = {
    *("SO_COOKIE", "SO_NETNS_COOKIE", "SO_MEMINFO", "SO_INCOMING_NAPI_ID"),
    *("TCP_INFO", "TCP_CC_INFO", "TCP_TIMESTAMP", "TCP_SAVED_SYN"),
}


def error_name():
    return errno.errorcode[ctypes.get_errno()]


def put(sock, name, level, number):
    value = VALUES.get(name, 1)
    data = struct.pack("I", value) if isinstance(value, int) else value
    return "set" if _libc.setsockopt(sock.fileno(), level, number, data, len(data)) == 0 else error_name()


def get(sock, name, level, number):
    room, length = ctypes.create_string_buffer(1024), ctypes.c_int(64)  # a filter's length counts instructions
    if _libc.getsockopt(sock.fileno(), level, READ_BY.get(name, number), room, ctypes.byref(length)):
        return error_name()
    return "some" if name in UNSTEADY else room.raw[: length.value].hex()


def trial(caller, stage, port, *option):
    """Return the result of setting the option at this stage, and what the listener and an accepted socket report."""
    family, result = AF_INET6 if option[1] == IPPROTO_IPV6 else AF_INET, None
    with socket.socket(family) as listener:
        if stage == "before":
            result = put(listener, *option)
        listener.bind(("", port))
        listener.listen()
        if stage == "after":
            result = put(listener, *option)
        caller.sendall(json.dumps([LOOPBACK[family], port]).encode())
        assert caller.recv(1), option
        with socket.socket(family, socket.SOCK_STREAM, 0, listener._accept()[0]) as accepted:
            accepted.setblocking(True)
            assert accepted.recv(1) == b"x", option
            return result, get(listener, *option), get(accepted, *option)


def serve(options):
    ports = iter(range(10_000, 30_000))
    while (caller := socket.socket()).connect_ex(CALLER):
        caller.close()
        time.sleep(0.02)
    seen = {
        name: {stage: trial(caller, stage, next(ports), name, *key) for stage in ("never", "before", "after")}
        for name, key in options.items()
    }
    print(json.dumps(seen))


def call():
    server, _ = socket.create_server(CALLER).accept()
    while request := server.recv(100):
        client = socket.create_connection(tuple(json.loads(request)))
        client.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.sendall(b"x")
        server.sendall(b".")


if __name__ == "__main__":
    call() if sys.argv[1] == "call" else serve(json.loads(sys.argv[1]))
