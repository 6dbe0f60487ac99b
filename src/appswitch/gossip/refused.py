"""The gossip's exceptions for rejected input and failed joins, and the names of its counters."""

from __future__ import annotations

#: Maps each counter to its description. Each `Rejected.reason`, prefixed with "gossip_", is one of them.
COUNTERS = {
    "gossip_sent": "gossip datagrams sent",
    "gossip_received": "gossip datagrams received",
    "gossip_wrong_key": "refused: encrypted with another key, or altered in transit",
    "gossip_unsealed": "refused: not encrypted",
    "gossip_foreign_cluster": "refused: missing or wrong cluster label",
    "gossip_malformed": "refused: malformed message",
    "gossip_oversized": "refused: too large, before or after decompression",
    "gossip_incompatible": "refused: incompatible protocol version",
    "gossip_busy": "refused: too many at once",
    "gossip_full": "updates or members dropped: too many",
    "gossip_stream_failed": "TCP exchanges that failed",
    "gossip_send_failed": "datagrams that the kernel did not send",
    "gossip_misdirected": "pings meant for a member of another name",
    "gossip_conflict": "another live member claims this one's name",
    "gossip_probe_failed": "members that did not answer a probe in any way",
    "gossip_udp_lost": "members that answered by TCP alone",
    "gossip_compared": "comparisons that this member began",
    "gossip_whole": "whole states exchanged: at a join, with members that cannot compare, where most differs",
    "gossip_refuted": "times this member refuted a suspicion",
}


class Rejected(Exception):
    """A peer's input was rejected. `reason` is a counter's name without the "gossip_" prefix."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class GossipRefused(Exception):
    """A join was refused. `reason` is an error message for the user."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class TooLarge(GossipRefused):
    """The cluster has more members than this member's limit."""


class NameTaken(GossipRefused):
    """Another live member has this member's name. `address` is that member's IP address."""

    def __init__(self, name: str, address: str, port: int) -> None:
        super().__init__(f"another member, at {address}:{port}, is named {name} already")
        self.address = address
