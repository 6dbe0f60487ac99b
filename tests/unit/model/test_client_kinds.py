"""Java and Bun are recognized under any name, and other programs are not taken for them."""

import pytest

from appswitch.model.routing.client_kinds import fails_at_hang_up


@pytest.mark.parametrize(
    ("mapped_file", "start", "expected"),
    [
        ("/opt/jdk/bin/java", b"", True),
        ("/opt/jdk/bin/java (deleted)", b"", True),
        ("/opt/shop/runtime/lib/server/libjvm.so", b"", True),
        ("/opt/shop", b"\0GLIBC_2.17\0BUN_1.2\0", True),
        ("/opt/java/shop", b"\0BUN_INSTALL\0", False),
        ("/usr/bin/curl", b"", False),
    ],
)
def test_clients_that_fail_at_a_hang_up(mapped_file, start, expected):
    assert fails_at_hang_up(f"200000-300000 r--p 00000000 08:01 7   {mapped_file}\n", start) is expected
