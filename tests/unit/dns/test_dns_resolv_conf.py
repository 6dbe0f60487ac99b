"""The host's resolv.conf, and what programs see in its place."""

import os
import socket
from pathlib import Path

import pytest

from appswitch.dns.resolv_conf import ResolvConfWatcher, compose, overwrite, parse, parse_server


def composed(host: str, hostname: str = "h1") -> list[str]:
    return compose(parse(host), "100.64.0.53", "appswitch", hostname).splitlines()


def test_our_resolver_alone_is_named() -> None:
    assert composed("nameserver 192.0.2.1\n") == ["nameserver 100.64.0.53", "search appswitch"]


def test_the_hosts_search_domains_and_options_stay() -> None:
    host = "domain old.example\nsearch a.example  b.example\noptions ndots:2 rotate\noptions timeout:1\n"
    assert composed(host, "h1.example.com") == [
        "nameserver 100.64.0.53",
        "search appswitch end1.localhost.appswitch end2.localhost.appswitch a.example b.example",
        "options ndots:2 rotate",
        "options timeout:1",
    ]


def test_the_last_of_domain_and_search_counts() -> None:
    assert "search appswitch end1.localhost.appswitch end2.localhost.appswitch c.example" in composed(
        "search a.example\ndomain c.example x.example\n"
    )


def test_without_either_the_hosts_own_domain_stays() -> None:
    assert "search appswitch end1.localhost.appswitch end2.localhost.appswitch example.com" in composed(
        "", "h1.example.com"
    )
    assert "search appswitch" in composed("", "h1")


def test_the_markers_are_left_out_where_they_would_do_nothing_or_harm() -> None:
    assert "search appswitch ." in composed("search .\n")
    for domains in ([f"d{number}.example" for number in range(6)], [f"{letter * 50}.example" for letter in "abcd"]):
        assert " ".join(["search appswitch", *domains]) in composed(" ".join(["search", *domains]))


def test_invalid_content_is_omitted() -> None:
    assert composed("search\noptions\n\x00\nnameserver") == composed("")


def test_servers() -> None:
    text = """
# nameserver 192.0.2.9
; nameserver 192.0.2.9
search example.com
nameserver 192.0.2.1
 nameserver\t2001:db8::1  # second
nameserver
nameserver nonsense
nameserver 192.0.2.300
nameserver fe80::1%lo
nameserver 192.0.2.4
"""
    assert parse(text).servers == (  # three, as the C library
        (socket.AF_INET, ("192.0.2.1", 53)),
        (socket.AF_INET6, ("2001:db8::1", 53, 0, 0)),
        (socket.AF_INET6, ("fe80::1", 53, 0, 1)),
    )
    assert parse("").servers == ((socket.AF_INET, ("127.0.0.1", 53)),)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", (5, 2, False, False)),
        ("options timeout:1 attempts:3 rotate\noptions use-vc", (1, 3, True, True)),
        ("options timeout:1\noptions timeout:2", (2, 2, False, False)),
        ("options timeout:0 attempts:0", (1, 1, False, False)),
        ("options timeout:3600 attempts:3600", (30, 5, False, False)),
        ("options timeout: attempts:x timeout:-1", (5, 2, False, False)),
    ],
)
def test_options(options: str, expected: object) -> None:
    found = parse(options)
    assert (found.timeout, found.attempts, found.rotate, found.over_tcp) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("192.0.2.1", (socket.AF_INET, ("192.0.2.1", 53))),
        ("192.0.2.1:5353", (socket.AF_INET, ("192.0.2.1", 5353))),
        ("2001:db8::1", (socket.AF_INET6, ("2001:db8::1", 53, 0, 0))),
        ("[2001:db8::1]", (socket.AF_INET6, ("2001:db8::1", 53, 0, 0))),
        ("[2001:db8::1]:5353", (socket.AF_INET6, ("2001:db8::1", 5353, 0, 0))),
    ],
)
def test_parse_server(text: str, expected: object) -> None:
    assert parse_server(text) == expected


@pytest.mark.parametrize("text", ["", "dns.example.com", "192.0.2.1:x", "192.0.2.1:70000", "[::1", "1.2.3.4.5"])
def test_parse_server_refuses(text: str) -> None:
    with pytest.raises(ValueError):
        parse_server(text)


def test_a_file_is_followed_as_it_changes(tmp_path: Path) -> None:
    path = tmp_path / "resolv.conf"
    followed = ResolvConfWatcher(str(path))

    def servers() -> list[str]:
        return [address[0] for _, address in followed.current().servers]

    assert servers() == ["127.0.0.1"]  # no file: resolv.conf(5)
    path.write_text("nameserver 127.9.9.9\n")
    assert servers() == ["127.9.9.9"]
    assert followed.current() is followed.current()
    path.write_text("# none\nnameserver 127.9.9.9\nnameserver 127.9.9.10\n")
    assert servers() == ["127.9.9.9", "127.9.9.10"]
    other = tmp_path / "other"
    other.write_text("nameserver 127.9.9.11\n")
    os.replace(other, path)  # as network managers do it
    assert servers() == ["127.9.9.11"]
    path.unlink()
    assert servers() == ["127.9.9.11"]


def test_the_file_that_programs_see_changes_in_place_and_in_one_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "resolv.conf"
    long, short = "search " + "long.example " * 20 + "\n", "search short.example\n"
    overwrite(str(path), long)
    before = path.stat()
    writes: list[int] = []
    real = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: writes.append(len(data)) or real(fd, data, at))
    monkeypatch.setattr(os, "ftruncate", None)  # a reader would see the end of the one text after the other
    for text in (short, short, long):
        overwrite(str(path), text)
        assert path.read_text().rstrip("\n") + "\n" == text
    assert writes == [len(long), len(long)]  # what is there already is not written
    after = path.stat()
    assert (after.st_ino, after.st_size) == (before.st_ino, before.st_size)  # the one that programs have bound
    assert after.st_mode & 0o777 == 0o644
