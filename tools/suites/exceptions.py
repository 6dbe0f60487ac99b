"""CPython tests that pass natively but cannot pass under AppSwitch. docs/reference/differences.md has the reasons."""

from dataclasses import dataclass

EPIPE = "After the peer's close, the first send gives `EPIPE`, whereas with TCP only the second does."
ADDRESS = "`sendto()` with an address on a connected socket gives `EISCONN` (TCP ignores the address)."
ROOM = "`SO_SNDBUF` and `SO_RCVBUF` read back as they were set, and limit nothing"

UNIX, TCP = "unix", "tcp"
TRANSPORTS = (UNIX, TCP)


@dataclass(frozen=True)
class Listed:
    """A known failure. `test` is an id without the leading `test.`; `reason` quotes docs/reference/differences.md."""

    test: str
    transport: str
    reason: str


EXCEPTIONS = (
    Listed("test_socket.BufferIOTest.testRecvFromIntoSmallBuffer", UNIX, EPIPE),
    Listed("test_socket.ContextManagersTest.testCreateConnectionClose", UNIX, EPIPE),
    Listed("test_socket.NetworkConnectionBehaviourTest.testOutsideTimeout", UNIX, EPIPE),
    Listed("test_socket.InterruptedSendTimeoutTest.testInterruptedSendtoTimeout", UNIX, ADDRESS),
    Listed("test_ssl.SimpleBackgroundTests.test_bio_handshake", UNIX, EPIPE),
    Listed("test_ssl.SimpleBackgroundTests.test_bio_read_write_data", UNIX, EPIPE),
    Listed("test_ssl.TestPreHandshakeClose.test_preauth_data_to_tls_client", UNIX, EPIPE),
    *(
        Listed(f"test_asyncio.test_sendfile.{loop}.test_sendfile_close_peer_in_the_middle_of_receiving", UNIX, ROOM)
        for loop in ("EPollEventLoopTests", "PollEventLoopTests", "SelectEventLoopTests")
    ),
)


def reasons(transport: str) -> dict[str, str]:
    """Return the reason for each known failure over this transport, by test id."""
    return {listed.test: listed.reason for listed in EXCEPTIONS if listed.transport == transport}
