"""Lists the tests of libuv, Node and Twisted that may differ under AppSwitch, by cause."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Cause:
    """A documented difference, the lanes that have it, and the tests that depend on it. `text` is Markdown."""

    text: str
    lanes: tuple[str, ...]
    tests: tuple[str, ...]


CAUSES = (
    Cause(
        "The first write to a closed [Unix pair](../reference/differences.md#unix-sockets-in-place-of-tcp) "
        "gives `EPIPE`",
        ("unix",),
        (
            "tcp_read_stop_start",
            "parallel/test-http-conn-reset.js",
            "parallel/test-net-server-max-connections-close-makes-more-available.js",
        ),
    ),
    Cause(
        "`connect()` and `accept()` need [spare descriptors](../reference/generators.md#the-ptrace-generator)",
        ("ptrace",),
        (
            "emfile",
            "twisted.internet.test.test_tcp.TCPFDPortTestsBuilder_EPollReactorTests.test_closePeerOnEMFILE",
            "twisted.internet.test.test_tcp.TCPPortTestsBuilder_EPollReactorTests.test_closePeerOnEMFILE",
        ),
    ),
)


def known(lane: str) -> set[str]:
    """Return the tests that may differ in this lane."""
    return {test for cause in CAUSES if lane in cause.lanes for test in cause.tests}
