"""The state that must survive the supervisor: items of descriptors, each with a JSON document, by key.

The keeper process holds a copy of all items, for the next supervisor. The keys cross upgrades, so they must not change:

    settings                     the switch's settings
    lock, control                the lock file, the control socket
    api, metrics                 the API's socket, the listener for metrics
    staff                        about the child processes: {"started": monotonic seconds, "pids": how many so far}
    restarts, numbers            {"count"}, {"next": the number of the next program}
    exits                        by role, {"times": monotonic seconds of its latest crashes, "status": of the last}
    last-exit                    {"status"}: how the previous supervisor ended, as the keeper saw it
    child/ROLE                   {"pid"}, with its pidfd and our end of its control socket
    program/NUMBER               a program's entry, with its descriptors
    worker/INDEX/KEY             {"number": of the program}: descriptors that a worker stores for its successor
    relay/KEY                    a socket of the relay
    orphan/COOKIE                {"keys"}: the descriptors of a listener that has outlived its program
    gateway/port/KEY             a socket of the gateway
    gateway/queue                the socket pair over which workers pass connections to the gateway
    gateway/former/PID           the pidfd of an earlier gateway, which still carries connections
    cluster                      {"membership", "node"}
    standby                      present if the programs were left to a standby process
    end, way                     flags: the switch is stopping ("end"); the supervisor exits for an upgrade ("way")
"""

import os
import socket
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from appswitch.linux.events import nonblocking

EXITS_KEY = "exits"
LAST_EXIT_KEY = "last-exit"
#: Names for the keys above whose spelling does not say what they mean.
STOPPING_KEY, UPGRADING_KEY, CHILDREN_KEY = "end", "way", "staff"


@dataclass(slots=True)
class StoredItem:
    """Descriptors, and a document that describes them. In the supervisor, the component that stored them owns them."""

    document: dict[str, Any] = field(default_factory=dict)
    fds: list[int] = field(default_factory=list)


FdStore = dict[str, StoredItem]


class ProcessLink(NamedTuple):
    """The link between keeper and supervisor: a SOCK_SEQPACKET socket, and the other side's process."""

    sock: socket.socket
    pid: int
    pidfd: int


def with_prefix(store: FdStore, prefix: str) -> dict[str, StoredItem]:
    """Return the items whose keys start with `prefix`, by the rest of the key."""
    return {key[len(prefix) :]: item for key, item in store.items() if key.startswith(prefix)}


def drop(store: FdStore, key: str) -> None:
    if fds := store.pop(key, StoredItem()).fds:
        with nonblocking.interrupted():
            for fd in fds:
                os.close(fd)


def descriptors(store: FdStore) -> list[int]:
    return [fd for item in store.values() for fd in item.fds]
