"""What must survive the supervisor: descriptors, each with a document that says what it is, under a key.

The keeper and the supervisor both hold all of it. Keys:

    settings                     the switch's settings
    lock, control                the lock file, the control socket
    api, metrics                 the API's socket, the listener for metrics
    staff                        {"started": monotonic seconds, "pids": how many pids were entered into the ring}
    restarts, numbers            {"count"}, {"next": the number of the next program}
    child/ROLE                   {"pid"}, and its pidfd and our end of its control socket
    program/NUMBER               a program's entry, with its descriptors
    worker/INDEX/KEY             {"number": of the program}: what a worker wants kept for the one after it
    gateway/port/KEY             a socket of the gateway's
    gateway/queue                the socket pair by which workers pass connections to the gateway
    gateway/former/PID           the pidfd of an earlier gateway, which still carries connections
    cluster                      {"membership", "node"}
    standby                      the programs were left to a standby process
    end, way                     the switch is going down; the supervisor makes way for another version's
"""

from __future__ import annotations

import socket
from dataclasses import dataclass, field
from typing import Any, NamedTuple

#: Of the documents, and of all that outlives a process in the run directory: the table, `state/`, `stats/`, what waits
#: in listeners' queues. A new version of AppSwitch that changes one of them so that the one before it could not have
#: written it takes the next number. 2: a byte of ours may lie in a connection that waits (peer.handoff.Note).
#: 3: programs have health checks and publish at gateways; the table has records, marks and a policy.
#: 4: workers have an epoll kept for each server (trap.accepted_sockets).
#: 5: programs have opened ports and links.
#: 6: programs have other generators than seccomp.
FORMAT = 6
#: Others that this version can take over.
EARLIER = (1, 2, 3, 4, 5)


@dataclass(slots=True)
class Item:
    """Descriptors and what they are. In the supervisor they are somebody else's, who closes them."""

    document: dict[str, Any] = field(default_factory=dict)
    fds: list[int] = field(default_factory=list)


Kept = dict[str, Item]


class Line(NamedTuple):
    """From the keeper to its supervisor, or back: the other's process, and a SOCK_SEQPACKET socket to it."""

    sock: socket.socket
    pid: int
    pidfd: int


def below(kept: Kept, prefix: str) -> dict[str, Item]:
    """The items whose keys begin so, by the rest of the key."""
    return {key[len(prefix) :]: item for key, item in kept.items() if key.startswith(prefix)}


def descriptors(kept: Kept) -> list[int]:
    return [fd for item in kept.values() for fd in item.fds]
