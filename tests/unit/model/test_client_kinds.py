"""Only tested programs fail over without a placeholder, and only while they have no other network code."""

import struct

import pytest

from appswitch.model.routing.client_kinds import survives_failover

SYSTEM = ["libc.so.6", "ld-linux-x86-64.so.2", "libssl.so.3", "libpcre2-8.so.0.11.2", "libz.so.1.2.13 (deleted)"]


def go_page(sections_offset):
    return struct.pack("=40xQ", sections_offset).ljust(4000, b"\0") + b"\4\0\0\0Go\0\0"


@pytest.mark.parametrize(
    ("executable", "libraries", "first_page", "expected"),
    [
        ("/usr/sbin/nginx", SYSTEM, b"", True),
        ("/usr/sbin/haproxy", [*SYSTEM, "liblua5.3.so.0.0.0"], b"", True),
        ("/opt/shop", [], go_page(0x1C8), True),
        ("/opt/shop", SYSTEM, go_page(0x1C8), True),
        ("/usr/sbin/nginx", [*SYSTEM, "ngx_http_lua_module.so"], b"", False),
        ("/usr/sbin/haproxy", [*SYSTEM, "core.so"], b"", False),
        ("/opt/shop", [*SYSTEM, "libcurl.so.4"], go_page(0x1C8), False),
        ("/opt/shop", [], go_page(0x700000), False),  # C code is linked in
        ("/usr/bin/python3.11", SYSTEM, b"", False),
        ("/usr/bin/node", SYSTEM, b"", False),
        ("/usr/bin/php8.2", SYSTEM, b"", False),
        ("/usr/bin/nginx-agent", SYSTEM, b"", False),
        ("", [], b"", False),
    ],
)
def test_clients_that_need_no_placeholder(executable, libraries, first_page, expected):
    files = [executable, *(f"/usr/lib/{name}" for name in libraries)]
    memory_map = "".join(f"200000-300000 r--p 00000000 08:01 7   {path}\n" for path in files)
    assert survives_failover(executable, memory_map, first_page) is expected
