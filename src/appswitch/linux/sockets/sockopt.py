"""The numbers of socket options, TCP states and ports, most of which Python's socket module does not name."""

#: SOL_SOCKET (asm-generic/socket.h).
SO_REUSEADDR, SO_ERROR, SO_SNDBUF, SO_RCVBUF, SO_OOBINLINE, SO_PRIORITY = 2, 4, 7, 8, 10, 12
SO_REUSEPORT, SO_PASSCRED, SO_PEERCRED, SO_RCVLOWAT, SO_RCVTIMEO, SO_BINDTODEVICE = 15, 16, 17, 18, 20, 25
SO_PEERNAME, SO_ACCEPTCONN, SO_PEERSEC, SO_SNDBUFFORCE, SO_RCVBUFFORCE, SO_PASSSEC = 28, 30, 31, 32, 33, 34
SO_PROTOCOL, SO_DOMAIN, SO_INCOMING_CPU, SO_COOKIE, SO_PEERGROUPS, SO_ZEROCOPY = 38, 39, 49, 57, 59, 60
SO_BINDTOIFINDEX, SO_RCVTIMEO_NEW, SO_NETNS_COOKIE, SO_BUF_LOCK, SO_TXREHASH = 62, 66, 71, 72, 74
SO_PASSPIDFD, SO_PEERPIDFD, SO_PASSRIGHTS, SO_INQ = 76, 77, 83, 84
SO_RIGHTS_NOTRUNC = 85
SO_ATTACH_FILTER, SO_ATTACH_BPF = 26, 50
#: SO_TIMESTAMP, SO_TIMESTAMPNS and SO_TIMESTAMPING, old and new. They work on TCP, but not on Unix streams.
SO_TIMESTAMPS = (29, 35, 37, 63, 64, 65)
#: Options that every socket has, even a Unix one: SO_DEBUG, BROADCAST, NO_CHECK, RXQ_OVFL, WIFI_STATUS, PEEK_OFF,
#: NOFCS, SELECT_ERR_QUEUE, MAX_PACING_RATE, RCVMARK, RCVPRIORITY. Privileged ones (MARK, BUSY_POLL …) are omitted,
#: because the program's privileges differ from the switch's.
SO_GENERIC = (1, 6, 11, 40, 41, 42, 43, 45, 47, 75, 82)
#: SO_ATTACH_REUSEPORT_CBPF and _EBPF, which let a BPF program distribute traffic among the sockets of one port.
REUSEPORT_PROGRAMS = (51, 52)

#: IPPROTO_IP and IPPROTO_IPV6 (linux/in.h, linux/in6.h).
IP_PKTINFO, IP_MTU_DISCOVER, IP_RECVERR, IP_FREEBIND, IP_MINTTL, IP_LOCAL_PORT_RANGE = 8, 10, 11, 15, 21, 51
IP_BIND_ADDRESS_NO_PORT = 24
IPV6_MTU_DISCOVER, IPV6_RECVERR, IPV6_RECVPKTINFO, IPV6_FREEBIND = 23, 25, 49, 78
#: At both levels (linux/netfilter_ipv4.h, and IP6T_SO_ORIGINAL_DST).
SO_ORIGINAL_DST = 80
IPV6_DONTFRAG = 62
IPV6_MINHOPCOUNT = 73
#: The values of IP_MTU_DISCOVER and IPV6_MTU_DISCOVER.
PMTUDISC_DONT, PMTUDISC_WANT, PMTUDISC_DO, PMTUDISC_PROBE, PMTUDISC_INTERFACE, PMTUDISC_OMIT = range(6)

#: IPPROTO_TCP (linux/tcp.h).
TCP_FASTOPEN_CONNECT = 30
TCP_ULP, TCP_INQ = 31, 36
TCP_NOTSENT_LOWAT = 25
#: The states in TCP_INFO (linux/tcp_states.h).
TCP_ESTABLISHED = 1
TCP_SYN_SENT = 2
TCP_CLOSE = 7
TCP_LISTEN = 10

DNS_PORT = 53
#: The default range from which the kernel chooses a port (ip_local_port_range).
FIRST_EPHEMERAL_PORT = 32768
LAST_EPHEMERAL_PORT = 60999

#: The requests of netdevice(7) that read a device's flags and its index.
SIOCGIFFLAGS = 0x8913
SIOCGIFINDEX = 0x8933
#: The interface index of `lo` in every network namespace.
LOOPBACK_INDEX = 1
#: For SO_BINDTOIFINDEX: an interface index that no device has.
NO_DEVICE = 2**31 - 1
