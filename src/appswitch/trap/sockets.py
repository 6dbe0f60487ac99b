"""What a worker knows of listeners, and how it carries options from one socket to another."""

from __future__ import annotations

import _socket
from dataclasses import dataclass, field
from socket import IPPROTO_IPV6, IPPROTO_TCP, IPV6_V6ONLY, SOL_SOCKET
from typing import NamedTuple

from appswitch.header.connection import Header
from appswitch.header.window import Windows
from appswitch.linux.acceptor import Acceptor
from appswitch.linux.sockopt import (
    SO_BINDTODEVICE,
    SO_BINDTOIFINDEX,
    SO_OF_ALL,
    SO_OOBINLINE,
    SO_PRIORITY,
    SO_RCVBUF,
    SO_RCVLOWAT,
    SO_REUSEADDR,
    SO_SNDBUF,
)
from appswitch.model.service import Service
from appswitch.table.ends import Options
from appswitch.trap.waiting_calls import WaitingCall

#: Options that are trapped to be carried over, and which a Unix socket then keeps and answers by itself.
KEPT_BY_UNIX = {(SOL_SOCKET, name) for name in (SO_REUSEADDR, SO_OOBINLINE, SO_PRIORITY, SO_RCVLOWAT, *SO_OF_ALL)}
#: The kernel gives back twice what was set (socket(7)).
_DOUBLED = {(SOL_SOCKET, SO_SNDBUF), (SOL_SOCKET, SO_RCVBUF)}
#: What they name is in the program's namespace; the socket may be one of the host's.
_OF_PLACE = {(SOL_SOCKET, SO_BINDTODEVICE), (SOL_SOCKET, SO_BINDTOIFINDEX)}
#: TCP_FASTOPEN_CONNECT would hold the SYN back until the program sends. IPV6_V6ONLY would bar hosts reached by IPv4.
_NOT_CARRIED = {(IPPROTO_TCP, 30), (IPPROTO_IPV6, IPV6_V6ONLY)}


def set_again(sock: _socket.socket, options: Options) -> None:
    """Set on a socket what getsockopt() gave for another one; what it does not take stays as it is."""
    for (level, name), value in options.items():
        if (level, name) in _OF_PLACE:
            continue
        if (level, name) in _DOUBLED:
            value = (int.from_bytes(value[:4], "little") // 2).to_bytes(4, "little")
        try:
            sock.setsockopt(level, name, value)
        except OSError:
            continue  # such as options that only a bound or connected socket takes


def carry(options: Options, new: _socket.socket) -> None:
    """Set a program's options on a socket of the host's that is to reach another host."""
    set_again(new, {key: value for key, value in options.items() if key not in _NOT_CARRIED})


class Admitted(NamedTuple):
    """A header that has passed all checks, and what these rested on: the row, and the table's version.

    `source`: the IPv4 address that it must come from, as a number; 0 if any will do.
    """

    header: Header
    row: Service
    version: int = 0
    source: int = 0


@dataclass(slots=True)
class Listener:
    """A program's listening socket: the Unix listener that stands in for it, and its row in the table.

    `native`: our copy of the socket that the program bound; it keeps the port taken in the program's namespace.
    `before`: the cookie of the listener that it succeeds, which was shut down; other processes may still have that one.
    `real`: the host's TCP listener. `holder`: process and number of the descriptor that was replaced.
    `waiting`: threads parked in accept(), the first to come first; `handle`, `number`: the watch that reports arrivals
    to them, once.
    `held`: while they wait, `number` is a copy of the Unix listener: as natively, a call that waits keeps it open.
    `windows`: which headers of other hosts have come to it since its epoch was chosen.
    `admitted`: by their patterns. Of a header like these the compiled core checks the MAC and the counter alone.
    `acceptor`: accepts at `real`. `former`: at its port outside the tunnel, for a while after the cluster turns secure.
    `accepted_by`: threads that have called accept(), and from where; `kills`: a Unix pair could kill one (sigpipe.py).
    """

    cookie: int
    native_cookie: int
    program: int
    family: int
    name: tuple[bytes, int]
    row: Service
    native: int
    real: int
    holder: tuple[int, int] = (0, -1)
    options: Options = field(default_factory=dict)
    inherited: list[tuple[int, int, bytes]] = field(default_factory=list)
    waiting: dict[int, WaitingCall] = field(default_factory=dict)
    acceptor: Acceptor | None = None
    former: Acceptor | None = None
    handle: int = 0
    number: int = -1
    before: int = 0
    armed: bool = False
    held: bool = False
    windows: Windows = field(default_factory=Windows)
    accepted_by: dict[int, int] = field(default_factory=dict)
    kills: bool = False
    accepts: int = 0
    admitted: dict[bytes, Admitted] = field(default_factory=dict)
