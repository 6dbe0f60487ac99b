"""Differences that no trap can hide, by name: where a program would meet one, the step is left out, or the difference
taken out of the result, natively too. Each is told in docs/reference/differences.md, and tested in
tests/system/trap/scenes/differences.py or in test_known_differences.py.
"""

UNIX, TCP = "unix", "tcp"

DIFFERENCES: dict[str, tuple[tuple[str, ...], str]] = {
    "hang_up": ((UNIX,), "poll adds HUP once the peer has closed or has shut both directions"),
    "send_to_gone": ((UNIX,), "the first send to a peer that has closed, or reads no more, gives EPIPE"),
    "reset_after_end": ((UNIX,), "a reset after the peer's end is seen as ECONNRESET; TCP tells of the end only"),
    "reset_in_waitall": ((UNIX,), "a reset that ends a recv() with MSG_WAITALL leaves no error"),
    "reset_unasked": ((UNIX,), "a second connect() gives 0 once the program has read the connection's reset"),
    "state": ((UNIX,), "TCP_INFO tells of the peer's end, and of nothing else that has happened"),
    "over": ((UNIX,), "shutdown(), getpeername() on a connection that both sides have ended succeed"),
    "linger_late": ((UNIX,), "SO_LINGER {1, 0} set after connect() shows in poll, and a read cancels it"),
    "listener_data": ((UNIX, TCP), "recv(), send() on a listener fail otherwise; if stopped, FIONREAD and shutdown()"),
    "disconnected": ((UNIX,), "after connect(AF_UNSPEC), data calls tell of an end instead of ENOTCONN"),
    "shut_unasked": ((UNIX,), "shutdown() before connect() has succeeded is forgotten, or the next one gives 0"),
    "shut_listener": ((UNIX, TCP), "poll reports a listener that has stopped as readable"),
    "edge": ((UNIX,), "EPOLLET reports again after the peer's read, accept() or SHUT_RD, and not after SO_SNDBUF"),
    "refused_name": ((UNIX, TCP), "after a refused connect() getsockname() may tell a loopback address"),
    "rebind": ((UNIX, TCP), "a port that connections use may be bound again"),
}


def for_lane(lane: str) -> list[str]:
    """Those of a transport."""
    return [name for name, (lanes, _) in DIFFERENCES.items() if lane in lanes]
