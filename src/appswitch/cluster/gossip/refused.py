"""The gossip's exceptions for rejected input and failed joins."""


class Rejected(Exception):
    """A peer's input was rejected. It is counted as "gossip_" + `reason` (see table/telemetry/counters.py)."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class GossipRefused(Exception):
    """A join was refused. The message is for the user."""


class JoinDeclined(GossipRefused):
    """A member of the cluster has answered with its reason for refusing this one."""


class TooLarge(GossipRefused):
    """The cluster has more members than this member's limit."""


class NameTaken(GossipRefused):
    """Another live member has this member's name. `address` is that member's IP address."""

    def __init__(self, name: str, address: str, port: int) -> None:
        super().__init__(f"another member, at {address}:{port}, is named {name} already")
        self.address = address
