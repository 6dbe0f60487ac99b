"""The /etc/hosts of a program, made of the host's (hosts(5))."""

import pytest

from appswitch.launch.host_files import hosts

VIP = "10.1.2.3"


@pytest.mark.parametrize(
    ("text", "hostname", "expected"),
    [
        ("127.0.0.1 localhost\n127.0.1.1 box\n::1 ip6\n", "box", "127.0.0.1 localhost\n::1 ip6\n{vip}\tbox\n"),
        ("127.0.1.1 box.corp.example box # me", "box", "{vip}\tbox.corp.example\tbox\n"),
        ("127.0.0.1 lo BOX\n::1 lo box\n", "Box", "127.0.0.1\tlo\n::1\tlo\n{vip}\tBOX\tbox\n"),
        ("192.0.2.1 box db\n", "box", "192.0.2.1\tdb\n{vip}\tbox\n"),
        ("192.0.2.1 box.prod.example boxes\n# box\n", "box", "192.0.2.1 box.prod.example boxes\n# box\n{vip}\tbox\n"),
        ("127.0.0.1 localhost", "box.corp.example", "127.0.0.1 localhost\n{vip}\tbox.corp.example\tbox\n"),
        ("", "box", "{vip}\tbox\n"),
        ("127.0.0.1 localhost\n", "localhost.localdomain", "127.0.0.1 localhost\n"),
        ("127.0.0.1 localhost\n", "", "127.0.0.1 localhost\n"),
    ],
    ids=["debian", "long form", "beside lo", "beside another", "others", "unknown", "empty", "no name", "none"],
)
def test_only_the_hosts_own_name_is_changed(text: str, hostname: str, expected: str) -> None:
    assert hosts(text.encode(), hostname, VIP).decode() == expected.format(vip=VIP)


def test_bytes_that_are_not_utf8_are_preserved() -> None:
    assert hosts(b"192.0.2.1 caf\xe9\n", "box", VIP) == b"192.0.2.1 caf\xe9\n10.1.2.3\tbox\n"


def test_links_in_the_hosts_file_are_left_to_the_resolver():
    text = b"127.0.0.1 localhost shop.localhost # both\n::1 Back.Localhost\n10.0.0.1 far.localhost\n\n"
    assert hosts(text, "localhost", "") == b"127.0.0.1\tlocalhost\n10.0.0.1 far.localhost\n\n"
