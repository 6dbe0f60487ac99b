"""The switch's counters. Each process writes its own memory-mapped file without a lock; any process may read it."""

import mmap
import os
import struct

from appswitch.linux.storage import reserve

#: Despite its name, this counter has nothing to do with injected faults.
INTERNAL_ERRORS = "faults"

#: Each counter's description, by name. Add new ones only at the end, because the order is the layout of the file.
DESCRIPTIONS = {
    "traps": "system calls trapped",
    "unix": "connections made over a Unix pair",
    "tcp": "connections made over TCP on this host",
    "egress": "connections, and conversations over UDP, to addresses outside the table",
    "accepted": "connections handed to accept()",
    "refused": "connects and datagrams refused: no listener",
    "denied": "TCP connections and UDP conversations denied by policy",
    "strangers": "connections from outside AppSwitch closed",
    "passed_over": "failovers from an instance that refused",
    "dns_answered": "DNS queries answered from the table",
    "dns_forwarded": "DNS queries sent to the host's resolvers",
    "dns_failed": "unanswered DNS queries",
    "datagrams_refused": "packets refused that are neither UDP nor ICMP errors",
    "spoofed": "packets with a source that is not the program's",
    INTERNAL_ERRORS: "errors inside the switch, see its log",
    "rows_refused": "refused: malformed rows and messages from other hosts",
    "gossip_sent": "gossip datagrams sent",
    "gossip_received": "gossip datagrams received",
    "gossip_wrong_key": "refused: gossip encrypted with another key, or altered in transit",
    "gossip_unsealed": "refused: gossip that was not encrypted",
    "gossip_foreign_cluster": "refused: gossip with the label of another cluster, or none",
    "gossip_malformed": "refused: malformed gossip",
    "gossip_oversized": "refused: gossip larger than allowed",
    "gossip_incompatible": "refused: members with an incompatible gossip version",
    "gossip_busy": "refused: gossip connections, too many at once",
    "gossip_full": "gossip updates or members dropped: too many",
    "gossip_stream_failed": "gossip connections that failed",
    "gossip_send_failed": "gossip datagrams that the kernel did not send",
    "gossip_misdirected": "gossip meant for a member of another name",
    "gossip_conflict": "times another live member claimed this one's name",
    "gossip_probe_failed": "probes that a member did not answer in any way",
    "gossip_udp_lost": "probes that a member answered by TCP alone",
    "gossip_refuted": "times this member refuted a suspicion",
    "remote": "connections to other hosts",
    "arrived": "incoming connections from other hosts",
    "header_missing": "incoming connections closed: no header",
    "header_timeout": "incoming connections closed: header timeout, or too many pending",
    "header_malformed": "incoming connections closed: malformed header",
    "header_forged": "incoming connections closed: header not authenticated",
    "header_misdirected": "incoming connections closed: header for another service",
    "header_stale": "incoming connections closed: stale header",
    "header_replayed": "incoming connections closed: replayed header",
    "backlog_full": "connections refused: too many were waiting for full accept queues",
    "early_data_lost": "times that the network was found to drop data that comes with a SYN",
    "exposed": "incoming connections at published ports",
    "exposed_refused": "connections to published ports reset, or answered with an HTTP error",
    "dns_cached": "DNS queries answered from the cache",
    "serf_sent": "datagrams sent to Serf's members",
    "serf_received": "datagrams received from Serf's members",
    "serf_messages": "Serf events and queries received and ignored",
    "serf_wrong_key": "refused: Serf messages encrypted with another key",
    "serf_unsealed": "refused: unencrypted Serf messages",
    "serf_refused": "refused: malformed Serf messages, or too many",
    "serf_probe_failed": "probes that one of Serf's members did not answer in any way",
    "serf_refuted": "times this host refuted a suspicion of Serf's members",
    "gossip_compared": "state comparisons with other members",
    "gossip_whole": "full state exchanges with other members",
    "datagrams": "datagrams carried",
    "conversations": "UDP conversations started with programs",
    "udp_sent": "datagrams sent to other hosts",
    "udp_arrived": "incoming datagrams from other hosts",
    "udp_too_long": "incoming datagrams dropped: sent over IPv6, too long for IPv4",
    "udp_malformed": "incoming datagrams dropped: malformed",
    "udp_forged": "incoming datagrams dropped: not authenticated",
    "udp_stale": "incoming datagrams dropped: stale",
    "udp_replayed": "incoming datagrams dropped: replayed",
    "udp_misdirected": "incoming datagrams dropped: for another service",
    "udp_asked": "queries to other hosts for UDP ports that are not in the table",
    "udp_unanswered": "such queries that a host did not answer in time",
    "offloaded": "UDP conversations offloaded to the kernel",
    "datagrams_offloaded": "datagrams of finished offloaded conversations",
    "udp_incomplete": "long incoming datagrams lost: a fragment was missing",
    "core_calls": "trapped calls that the compiled core handled without Python",
    "core_arrivals": "headers of other hosts that the compiled core checked",
    "gateway_in": "incoming connections and conversations of this gateway",
    "gateway_out": "outgoing connections and conversations of this gateway",
    "gateway_bytes": "bytes that this gateway carried",
    "gateway_refused": "gateway clients that no instance or destination accepted",
    "gateway_full": "connections that this gateway reset at its limit",
    "spliced": "background connects whose data the switch carries: the program did not ask for the result",
    "dns_reused": "DNS queries answered with an earlier reply from the table",
    "core_assisted": "trapped calls that the compiled core handled with Python's help",
    "python_events": "events other than calls and timers for which the compiled core entered Python",
    "kernel": "direct connections to listeners of the kernel generator",
    "fallback": "connections to or from the kernel generator that the switch passed on",
    "injected_faults": "hits of injected faults",
    "udp_evicted": "UDP conversations of open sockets lost at a limit",
    "udp_evicted_unconfirmed": "UDP conversations dropped at a limit, whose clients could not be checked",
    "udp_late": "replies dropped: their conversation had been reclaimed",
    "grants_evicted": "addresses of outside names forgotten at a limit",
    "udp_options_evicted": "don't-fragment options of open UDP sockets forgotten at a limit",
    "tcp_options_evicted": "unconnected sockets, open or closed, whose options were forgotten at a limit",
    "dns_offloaded": "DNS queries that the kernel answered with an earlier reply",
    "dns_dropped": "DNS queries failed: too many of their program's were waiting",
    "udp_dropped": "datagrams dropped: a queue of the switch was full",
    "udp_batched": "packets sent to other hosts in batches",
    "core_datagrams": "datagrams to and from other hosts that the compiled core forwarded",
    "unknown_user_dropped": "messages to localhost dropped: their sender had gone before its user was checked",
}
INDEX = {name: index for index, name in enumerate(DESCRIPTIONS)}
_FILE_SIZE = 4096
_U64 = struct.Struct("=Q")


class Counters:
    def __init__(self, path: str) -> None:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        reserve(fd, _FILE_SIZE)
        self._values = memoryview(mmap.mmap(fd, _FILE_SIZE)).cast("Q")
        os.close(fd)

    def add(self, name: str, n: int = 1) -> None:
        self._values[INDEX[name]] += n


def read(path: str) -> dict[str, int]:
    """Return the counters in a file, all 0 if a starting process has not sized it yet. Raises OSError if unreadable."""
    size = _U64.size * len(INDEX)
    with open(path, "rb") as file:
        data = file.read(size).ljust(size, b"\0")
    return {name: _U64.unpack_from(data, 8 * index)[0] for name, index in INDEX.items()}
