"""Says for each socket option of the kernel's headers what a TCP listener does with it.

The worker's handlers take their sets of options from this table, and docs/reference/listener-options.md is generated
from it. An option without a trait has no effect on a listener: it is only reported or stored, or the kernel refuses it.
One that is missing here, because the kernel is newer, is passed to accepted sockets.
"""

from enum import Flag, auto
from errno import EINVAL, ENOENT, ENOPROTOOPT, EPERM
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET
from typing import NamedTuple


class Trait(Flag):
    #: The listener acts on it, as the kernel's does.
    ACTS = auto()
    #: Accepted sockets inherit it from the kernel's listener, and from ours unless it has a `difference`.
    PASSED = auto()
    #: It restricts who may connect. The switch cannot enforce that, and fails a call instead.
    RESTRICTS = auto()
    #: A Unix socket supports it, so it is not emulated. Setting it is trapped, so that the worker can copy it.
    ON_UNIX = auto()
    #: A Unix socket supports it, and programs set it too often for a trap. The worker reads it at accept().
    UNTRAPPED = auto()


ACTS, PASSED, RESTRICTS, ON_UNIX, UNTRAPPED = Trait


class ListenerOption(NamedTuple):
    """An option. `difference` is a text for the manual. Setting it on a Unix socket gives the errno `refusal`."""

    name: str
    number: int
    traits: Trait = Trait(0)
    difference: str = ""
    refusal: int = 0


_UNENFORCED = "It gives `ENOPROTOOPT`, unless its value admits everybody, because the switch cannot enforce it."
_HOP_LIMIT = "A value above 1 fails `listen()` with `EOPNOTSUPP`, and afterwards gives `ENOPROTOOPT`."
_DEVICE = (
    "With `lo`, the listener is one on loopback. Another of the program's devices, such as `as0`, keeps no client out, "
    "and the switch warns of that. One that the program has added gives `EOPNOTSUPP`, and the host's devices, such as "
    "`eth0`, give `ENODEV`. Accepted sockets are not bound to the device."
)
_NOT_PASSED = "Accepted sockets do not inherit it."
_BALANCED = "It has no effect, because the switch balances clients between listeners."
_FOR_DATAGRAMS = "It gives `EOPNOTSUPP` after `listen()`, and accepted sockets do not inherit it."
_NO_FAST_OPEN = "It has no effect: a client's data arrives after the handshake."
_OWN_VALUE = "An accepted socket may report another value."
_OTHER_ERROR = "It fails, possibly with another error than natively."

#: The options by level.
OPTIONS: dict[int, tuple[ListenerOption, ...]] = {
    SOL_SOCKET: (
        ListenerOption("SO_DEBUG", 1, PASSED | ON_UNIX),
        ListenerOption("SO_REUSEADDR", 2, ACTS | PASSED | ON_UNIX),
        ListenerOption("SO_TYPE", 3),
        ListenerOption("SO_ERROR", 4),
        ListenerOption("SO_DONTROUTE", 5, PASSED, _NOT_PASSED),
        ListenerOption("SO_BROADCAST", 6, PASSED | ON_UNIX),
        ListenerOption("SO_SNDBUF", 7, PASSED),
        ListenerOption("SO_RCVBUF", 8, ACTS | PASSED),
        ListenerOption("SO_KEEPALIVE", 9, PASSED | UNTRAPPED),
        ListenerOption("SO_OOBINLINE", 10, PASSED | ON_UNIX),
        ListenerOption("SO_NO_CHECK", 11, PASSED | ON_UNIX),
        ListenerOption("SO_PRIORITY", 12, ON_UNIX),
        ListenerOption("SO_LINGER", 13, PASSED),
        ListenerOption("SO_BSDCOMPAT", 14),
        ListenerOption("SO_REUSEPORT", 15, ACTS | PASSED),
        ListenerOption("SO_PASSCRED", 16),
        ListenerOption("SO_PEERCRED", 17),
        ListenerOption("SO_RCVLOWAT", 18, PASSED | ON_UNIX),
        ListenerOption("SO_SNDLOWAT", 19),
        ListenerOption("SO_RCVTIMEO", 20, ACTS | PASSED | UNTRAPPED),
        ListenerOption("SO_SNDTIMEO", 21, PASSED | UNTRAPPED),
        ListenerOption("SO_SECURITY_AUTHENTICATION", 22),
        ListenerOption("SO_SECURITY_ENCRYPTION_TRANSPORT", 23),
        ListenerOption("SO_SECURITY_ENCRYPTION_NETWORK", 24),
        ListenerOption("SO_BINDTODEVICE", 25, ACTS | PASSED, _DEVICE),
        ListenerOption("SO_ATTACH_FILTER", 26, PASSED | RESTRICTS, _UNENFORCED),
        ListenerOption("SO_DETACH_FILTER", 27),
        ListenerOption("SO_PEERNAME", 28),
        ListenerOption("SO_TIMESTAMP", 29, PASSED),
        ListenerOption("SO_ACCEPTCONN", 30),
        ListenerOption("SO_PEERSEC", 31),
        ListenerOption("SO_SNDBUFFORCE", 32, PASSED, _NOT_PASSED),
        ListenerOption("SO_RCVBUFFORCE", 33, PASSED, _NOT_PASSED),
        ListenerOption("SO_PASSSEC", 34),
        ListenerOption("SO_TIMESTAMPNS", 35, PASSED),
        ListenerOption("SO_MARK", 36, PASSED, _NOT_PASSED),
        ListenerOption("SO_TIMESTAMPING", 37, PASSED),
        ListenerOption("SO_PROTOCOL", 38),
        ListenerOption("SO_DOMAIN", 39),
        ListenerOption("SO_RXQ_OVFL", 40, PASSED | ON_UNIX),
        ListenerOption("SO_WIFI_STATUS", 41, PASSED | ON_UNIX),
        ListenerOption("SO_PEEK_OFF", 42, PASSED | ON_UNIX),
        ListenerOption("SO_NOFCS", 43, PASSED | ON_UNIX),
        ListenerOption("SO_LOCK_FILTER", 44, PASSED, _NOT_PASSED),
        ListenerOption("SO_SELECT_ERR_QUEUE", 45, PASSED | ON_UNIX),
        ListenerOption("SO_BUSY_POLL", 46, PASSED, _NOT_PASSED),
        ListenerOption("SO_MAX_PACING_RATE", 47, PASSED | ON_UNIX),
        ListenerOption("SO_BPF_EXTENSIONS", 48),
        ListenerOption("SO_INCOMING_CPU", 49, difference=_BALANCED),
        ListenerOption("SO_ATTACH_BPF", 50, PASSED | RESTRICTS, _UNENFORCED),
        ListenerOption("SO_ATTACH_REUSEPORT_CBPF", 51, difference=_BALANCED, refusal=EINVAL),
        ListenerOption("SO_ATTACH_REUSEPORT_EBPF", 52, difference=_BALANCED, refusal=EINVAL),
        ListenerOption("SO_CNX_ADVICE", 53),
        ListenerOption("SO_MEMINFO", 55),
        ListenerOption("SO_INCOMING_NAPI_ID", 56),
        ListenerOption("SO_COOKIE", 57),
        ListenerOption("SO_PEERGROUPS", 59),
        ListenerOption("SO_ZEROCOPY", 60, PASSED),
        ListenerOption("SO_TXTIME", 61, PASSED, _NOT_PASSED),
        ListenerOption("SO_BINDTOIFINDEX", 62, ACTS | PASSED, _DEVICE),
        ListenerOption("SO_TIMESTAMP_NEW", 63, PASSED),
        ListenerOption("SO_TIMESTAMPNS_NEW", 64, PASSED),
        ListenerOption("SO_TIMESTAMPING_NEW", 65, PASSED),
        ListenerOption("SO_RCVTIMEO_NEW", 66, ACTS | PASSED),
        ListenerOption("SO_SNDTIMEO_NEW", 67, PASSED),
        ListenerOption("SO_DETACH_REUSEPORT_BPF", 68),
        ListenerOption("SO_PREFER_BUSY_POLL", 69, PASSED, _NOT_PASSED),
        ListenerOption("SO_BUSY_POLL_BUDGET", 70, PASSED, _NOT_PASSED),
        ListenerOption("SO_NETNS_COOKIE", 71),
        ListenerOption("SO_BUF_LOCK", 72, PASSED),
        ListenerOption("SO_RESERVE_MEM", 73),
        ListenerOption("SO_TXREHASH", 74, PASSED),
        ListenerOption("SO_RCVMARK", 75, PASSED | ON_UNIX),
        ListenerOption("SO_PASSPIDFD", 76),
        ListenerOption("SO_PEERPIDFD", 77),
        ListenerOption("SO_DEVMEM_LINEAR", 78),
        ListenerOption("SO_DEVMEM_DMABUF", 79),
        ListenerOption("SO_DEVMEM_DONTNEED", 80, difference=_OTHER_ERROR),
        ListenerOption("SO_RCVPRIORITY", 82, PASSED | ON_UNIX),
        ListenerOption("SO_PASSRIGHTS", 83),
        ListenerOption("SO_INQ", 84),
        ListenerOption("SO_RIGHTS_NOTRUNC", 85),
    ),
    IPPROTO_IP: (
        ListenerOption("IP_TOS", 1, PASSED),
        ListenerOption("IP_TTL", 2, PASSED),
        ListenerOption("IP_HDRINCL", 3),
        ListenerOption("IP_OPTIONS", 4),
        ListenerOption("IP_ROUTER_ALERT", 5),
        ListenerOption("IP_RECVOPTS", 6, PASSED),
        ListenerOption("IP_RETOPTS", 7, PASSED),
        ListenerOption("IP_PKTINFO", 8, PASSED, _FOR_DATAGRAMS),
        ListenerOption("IP_PKTOPTIONS", 9),
        ListenerOption("IP_MTU_DISCOVER", 10, PASSED),
        ListenerOption("IP_RECVERR", 11, PASSED, _FOR_DATAGRAMS),
        ListenerOption("IP_RECVTTL", 12, PASSED),
        ListenerOption("IP_RECVTOS", 13, PASSED),
        ListenerOption("IP_MTU", 14),
        ListenerOption("IP_FREEBIND", 15, ACTS | PASSED),
        ListenerOption("IP_IPSEC_POLICY", 16, PASSED | RESTRICTS, _UNENFORCED),
        ListenerOption("IP_XFRM_POLICY", 17, PASSED | RESTRICTS, _UNENFORCED),
        ListenerOption("IP_PASSSEC", 18, PASSED),
        ListenerOption("IP_TRANSPARENT", 19, PASSED),
        ListenerOption("IP_ORIGDSTADDR", 20, PASSED),
        ListenerOption("IP_MINTTL", 21, PASSED | RESTRICTS, _HOP_LIMIT),
        ListenerOption("IP_NODEFRAG", 22),
        ListenerOption("IP_CHECKSUM", 23, PASSED),
        ListenerOption("IP_BIND_ADDRESS_NO_PORT", 24, PASSED),
        ListenerOption("IP_RECVFRAGSIZE", 25),
        ListenerOption("IP_RECVERR_RFC4884", 26, PASSED),
        ListenerOption("IP_MULTICAST_IF", 32),
        ListenerOption("IP_MULTICAST_TTL", 33),
        ListenerOption("IP_MULTICAST_LOOP", 34, PASSED),
        ListenerOption("IP_ADD_MEMBERSHIP", 35),
        ListenerOption("IP_DROP_MEMBERSHIP", 36),
        ListenerOption("IP_UNBLOCK_SOURCE", 37),
        ListenerOption("IP_BLOCK_SOURCE", 38),
        ListenerOption("IP_ADD_SOURCE_MEMBERSHIP", 39),
        ListenerOption("IP_DROP_SOURCE_MEMBERSHIP", 40),
        ListenerOption("IP_MSFILTER", 41, difference=_OTHER_ERROR),
        ListenerOption("MCAST_JOIN_GROUP", 42),
        ListenerOption("MCAST_BLOCK_SOURCE", 43),
        ListenerOption("MCAST_UNBLOCK_SOURCE", 44),
        ListenerOption("MCAST_LEAVE_GROUP", 45),
        ListenerOption("MCAST_JOIN_SOURCE_GROUP", 46),
        ListenerOption("MCAST_LEAVE_SOURCE_GROUP", 47),
        ListenerOption("MCAST_MSFILTER", 48),
        ListenerOption("IP_MULTICAST_ALL", 49, PASSED),
        ListenerOption("IP_UNICAST_IF", 50, PASSED),
        ListenerOption("IP_LOCAL_PORT_RANGE", 51, ACTS | PASSED),
        ListenerOption("IP_PROTOCOL", 52, difference=_OWN_VALUE),
    ),
    IPPROTO_IPV6: (
        ListenerOption("IPV6_ADDRFORM", 1),
        ListenerOption("IPV6_2292PKTINFO", 2, PASSED),
        ListenerOption("IPV6_2292HOPOPTS", 3, PASSED),
        ListenerOption("IPV6_2292DSTOPTS", 4, PASSED),
        ListenerOption("IPV6_2292RTHDR", 5, PASSED),
        ListenerOption("IPV6_2292PKTOPTIONS", 6),
        ListenerOption("IPV6_CHECKSUM", 7),
        ListenerOption("IPV6_2292HOPLIMIT", 8, PASSED),
        ListenerOption("IPV6_NEXTHOP", 9),
        ListenerOption("IPV6_AUTHHDR", 10),
        ListenerOption("IPV6_FLOWINFO", 11, PASSED),
        ListenerOption("IPV6_UNICAST_HOPS", 16, PASSED),
        ListenerOption("IPV6_MULTICAST_IF", 17),
        ListenerOption("IPV6_MULTICAST_HOPS", 18),
        ListenerOption("IPV6_MULTICAST_LOOP", 19, PASSED),
        ListenerOption("IPV6_ADD_MEMBERSHIP", 20),
        ListenerOption("IPV6_DROP_MEMBERSHIP", 21),
        ListenerOption("IPV6_ROUTER_ALERT", 22),
        ListenerOption("IPV6_MTU_DISCOVER", 23, PASSED),
        ListenerOption("IPV6_MTU", 24, PASSED, _NOT_PASSED),
        ListenerOption("IPV6_RECVERR", 25, PASSED, _FOR_DATAGRAMS),
        ListenerOption("IPV6_V6ONLY", 26, ACTS | PASSED, _OWN_VALUE),
        ListenerOption("IPV6_JOIN_ANYCAST", 27),
        ListenerOption("IPV6_LEAVE_ANYCAST", 28),
        ListenerOption("IPV6_MULTICAST_ALL", 29, PASSED),
        ListenerOption("IPV6_ROUTER_ALERT_ISOLATE", 30, PASSED),
        ListenerOption("IPV6_RECVERR_RFC4884", 31, PASSED),
        ListenerOption("IPV6_FLOWLABEL_MGR", 32, difference=_OTHER_ERROR),
        ListenerOption("IPV6_FLOWINFO_SEND", 33, PASSED),
        ListenerOption("IPV6_IPSEC_POLICY", 34, PASSED | RESTRICTS, _UNENFORCED),
        ListenerOption("IPV6_XFRM_POLICY", 35, PASSED | RESTRICTS, _UNENFORCED),
        ListenerOption("IPV6_HDRINCL", 36),
        ListenerOption("IPV6_RECVPKTINFO", 49, PASSED, _FOR_DATAGRAMS),
        ListenerOption("IPV6_PKTINFO", 50),
        ListenerOption("IPV6_RECVHOPLIMIT", 51, PASSED),
        ListenerOption("IPV6_HOPLIMIT", 52),
        ListenerOption("IPV6_RECVHOPOPTS", 53, PASSED),
        ListenerOption("IPV6_HOPOPTS", 54, PASSED),
        ListenerOption("IPV6_RTHDRDSTOPTS", 55, PASSED),
        ListenerOption("IPV6_RECVRTHDR", 56, PASSED),
        ListenerOption("IPV6_RTHDR", 57, PASSED),
        ListenerOption("IPV6_RECVDSTOPTS", 58, PASSED),
        ListenerOption("IPV6_DSTOPTS", 59, PASSED),
        ListenerOption("IPV6_RECVPATHMTU", 60, PASSED),
        ListenerOption("IPV6_PATHMTU", 61, difference=_OWN_VALUE),
        ListenerOption("IPV6_DONTFRAG", 62, PASSED),
        ListenerOption("IPV6_USE_MIN_MTU", 63),
        ListenerOption("IPV6_RECVTCLASS", 66, PASSED),
        ListenerOption("IPV6_TCLASS", 67, PASSED),
        ListenerOption("IPV6_AUTOFLOWLABEL", 70, PASSED),
        ListenerOption("IPV6_ADDR_PREFERENCES", 72, PASSED),
        ListenerOption("IPV6_MINHOPCOUNT", 73, PASSED | RESTRICTS, _HOP_LIMIT),
        ListenerOption("IPV6_ORIGDSTADDR", 74, PASSED),
        ListenerOption("IPV6_TRANSPARENT", 75, PASSED),
        ListenerOption("IPV6_UNICAST_IF", 76, PASSED),
        ListenerOption("IPV6_RECVFRAGSIZE", 77, PASSED),
        ListenerOption("IPV6_FREEBIND", 78, ACTS | PASSED),
    ),
    IPPROTO_TCP: (
        ListenerOption("TCP_NODELAY", 1, PASSED),
        ListenerOption("TCP_MAXSEG", 2, PASSED, _OWN_VALUE),
        ListenerOption("TCP_CORK", 3, PASSED),
        ListenerOption("TCP_KEEPIDLE", 4, PASSED),
        ListenerOption("TCP_KEEPINTVL", 5, PASSED),
        ListenerOption("TCP_KEEPCNT", 6, PASSED),
        ListenerOption("TCP_SYNCNT", 7, PASSED),
        ListenerOption("TCP_LINGER2", 8, PASSED),
        ListenerOption("TCP_DEFER_ACCEPT", 9, ACTS),
        ListenerOption("TCP_WINDOW_CLAMP", 10, PASSED),
        ListenerOption("TCP_INFO", 11),
        ListenerOption("TCP_QUICKACK", 12, PASSED),
        ListenerOption("TCP_CONGESTION", 13, PASSED),
        ListenerOption("TCP_MD5SIG", 14, PASSED | RESTRICTS, _UNENFORCED, refusal=ENOPROTOOPT),
        ListenerOption("TCP_THIN_LINEAR_TIMEOUTS", 16, PASSED),
        ListenerOption("TCP_THIN_DUPACK", 17),
        ListenerOption("TCP_USER_TIMEOUT", 18, PASSED),
        ListenerOption("TCP_REPAIR", 19, difference=_OTHER_ERROR, refusal=EPERM),
        ListenerOption("TCP_REPAIR_QUEUE", 20),
        ListenerOption("TCP_QUEUE_SEQ", 21),
        ListenerOption("TCP_REPAIR_OPTIONS", 22),
        ListenerOption("TCP_FASTOPEN", 23, difference=_NO_FAST_OPEN),
        ListenerOption("TCP_TIMESTAMP", 24),
        ListenerOption("TCP_NOTSENT_LOWAT", 25, PASSED),
        ListenerOption("TCP_CC_INFO", 26),
        ListenerOption("TCP_SAVE_SYN", 27, PASSED),
        ListenerOption("TCP_SAVED_SYN", 28),
        ListenerOption("TCP_REPAIR_WINDOW", 29),
        ListenerOption("TCP_FASTOPEN_CONNECT", 30, PASSED, _NOT_PASSED),
        ListenerOption("TCP_ULP", 31, PASSED, _NOT_PASSED, refusal=ENOENT),
        ListenerOption("TCP_MD5SIG_EXT", 32, PASSED | RESTRICTS, _UNENFORCED, refusal=ENOPROTOOPT),
        ListenerOption("TCP_FASTOPEN_KEY", 33, difference=_NO_FAST_OPEN),
        ListenerOption("TCP_FASTOPEN_NO_COOKIE", 34, PASSED, _NOT_PASSED),
        ListenerOption("TCP_ZEROCOPY_RECEIVE", 35, difference=_OTHER_ERROR),
        ListenerOption("TCP_INQ", 36, PASSED),
        ListenerOption("TCP_TX_DELAY", 37, PASSED),
        ListenerOption("TCP_AO_ADD_KEY", 38, PASSED | RESTRICTS, _UNENFORCED, refusal=ENOPROTOOPT),
        ListenerOption("TCP_AO_DEL_KEY", 39, difference=_OTHER_ERROR, refusal=ENOPROTOOPT),
        ListenerOption("TCP_AO_INFO", 40, RESTRICTS, _UNENFORCED, refusal=ENOPROTOOPT),
        ListenerOption("TCP_AO_GET_KEYS", 41, difference=_OTHER_ERROR, refusal=ENOPROTOOPT),
        ListenerOption("TCP_AO_REPAIR", 42, difference=_OTHER_ERROR, refusal=ENOPROTOOPT),
        ListenerOption("TCP_IS_MPTCP", 43, refusal=ENOPROTOOPT),
        ListenerOption("TCP_RTO_MAX_MS", 44, PASSED),
        ListenerOption("TCP_RTO_MIN_US", 45, PASSED),
        ListenerOption("TCP_DELACK_MAX_US", 46, PASSED),
    ),
}
#: The same by level and number.
BY_KEY = {(level, option.number): option for level, options in OPTIONS.items() for option in options}


def keys_with(trait: Trait) -> frozenset[tuple[int, int]]:
    """Return the level and number of each option that has a trait."""
    return frozenset(key for key, option in BY_KEY.items() if trait in option.traits)
