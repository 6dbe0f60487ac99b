"""For each known difference that random programs leave out, a program that shows it."""

from socket import MSG_WAITALL
from typing import Any

from .programs import Program

RESET = "0100000000000000"
SERVER: Program = [[0, "socket", 1, "v4", False], [0, "bind", 1, "own", None], [0, "listen", 1, 4]]
CLIENT: Program = [[0, "socket", 2, "v4", False], [0, "connect", 2, "own", 1]]
PAIR: Program = [*SERVER, *CLIENT, [0, "accept", 1, 3, 0]]
CALLER: Program = [[0, "socket", 2, "v4", True]]
RESET_BY_SERVER: Program = [[0, "send", 2, 1, 0], [0, "close", 3]]


def at(act: str, *rest: Any) -> Program:
    return [[0, act, *rest]]


SHOWN: dict[str, Program] = {
    "hang_up": PAIR + at("close", 3) + at("poll", 2),
    "send_to_gone": PAIR + at("close", 3) + at("send", 2, 1, 0),
    "reset_after_end": PAIR + at("shutdown", 3, 1) + at("send", 2, 9, 0) + at("close", 3) + at("recv", 2, 9, 0),
    "reset_in_waitall": PAIR + at("send", 3, 5, 0) + RESET_BY_SERVER + at("recv", 2, 9, MSG_WAITALL) + at("poll", 2),
    "reset_unasked": SERVER + CALLER + PAIR[4:] + RESET_BY_SERVER + at("recv", 2, 9, 0) + at("connect", 2, "own", 1),
    "state": PAIR + at("shutdown", 2, 1) + at("getsockopt", 2, 6, 11, 1),
    "over": PAIR + at("shutdown", 3, 1) + at("shutdown", 2, 1) + at("getpeername", 2),
    "linger_late": PAIR + at("setsockopt", 2, 1, 13, RESET) + at("poll", 2),
    "listener_data": SERVER + at("recv", 1, 1, 0),
    "disconnected": PAIR + at("disconnect", 2) + at("recv", 2, 1, 0) + at("recv", 2, 1, 0),
    "shut_unasked": SERVER + CALLER + at("connect", 2, "own", 1) + at("shutdown", 2, 0) + at("connect", 2, "own", 1),
    "shut_listener": SERVER + at("shutdown", 1, 0) + at("poll", 1),
    "edge": SERVER
    + CALLER
    + at("epoll_create", 5)
    + at("epoll_ctl", 5, 1, 2, "OUT|ET")
    + at("connect", 2, "own", 1)
    + at("epoll_wait", 5)
    + at("accept", 1, 3, 0)
    + at("epoll_wait", 5),
    "refused_name": CALLER + at("connect", 2, "own", -1) + at("getsockname", 2),
    "rebind": PAIR + at("close", 1) + at("socket", 4, "v4", False) + at("bind", 4, "own", 3),
}
