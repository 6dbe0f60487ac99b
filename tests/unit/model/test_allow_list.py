"""The language of outbound allow lists, and their matcher."""

import pytest

from appswitch.model.address import pack
from appswitch.model.options import allow_list
from appswitch.model.options.allow_list import AllowList, NameMatch, normalize

pytestmark = pytest.mark.security


def test_entries_are_normalized():
    for given, expected in {
        "Git.Example.COM.:443,22": "git.example.com:22,443",
        "a.test:22, 443  b.test": "a.test:22,443 b.test",
        "a.test:80 a.test:70-90 b.test:1 b.test": "a.test:70-90 b.test",
        "*.BÜCHER.example": "*.xn--bcher-kva.example",
        "faß.example _sip._udp.faß.example": "xn--fa-hia.example _sip._udp.xn--fa-hia.example",
        "192.0.2.1/32:80 ::ffff:192.0.2.0/120": "192.0.2.1:80 192.0.2.0/24",
        "2001:DB8:0::1 [2001:db8::2]:1 2001:db8::/32:2": "2001:db8::1 [2001:db8::2]:1 [2001:db8::/32]:2",
        "None": "none",
        "none. 127.example": "none. 127.example",
    }.items():
        assert normalize([given]) == expected == normalize([expected])


def test_errors_show_the_right_form():
    for given, expected in {
        "https://User:pw@Example.com/a/b?c": "write example.com:443$",
        "http://[2001:db8::1]:8080/": r"write \[2001:db8::1\]:8080$",
        "git@example.com:org/repo.git": "write example.com:22$",
        "example.com/path": "write example.com$",
        ".example.com": r"write \*.example.com for",
        "a.test,b.test": "by spaces, within quotes",
        "a.test:1,b.test:2": "by spaces",
        "a*.test": "whole first label",
        "*": "leave the list out",
        "": "write a name",
        "a.test:": "1 to 65535",
        "a.test:0": "1 to 65535",
        "a.test:53/udp": "TCP and UDP",
        "192.0.2.1/24": "write 192.0.2.0/24 for",
        "192.0.2.256": "not an address",
        "fe80::1%eth0": "not an address",
        "a..test": "labels",
        "“a.test”": "U\\+201C",
        "localhost:5432": "--host-port",
        "127.0.0.1": "--host-port",
        "@list": "only on the command line",
        "a.test:" + ",".join(map(str, range(1, 66))): "at most 64 ports",
        "a.test " * (allow_list.MAX_ENTRIES + 1): "at most 20,000 entries",
    }.items():
        with pytest.raises(ValueError, match=expected):
            normalize([given])


def test_names_match_exactly_or_below_a_wildcard():
    allowed = AllowList(normalize(["git.example.com:22 *.example.com:443 *.example.org"]))
    for name, port, expected in (
        ("git.example.com", 22, NameMatch.EXACT),
        ("git.example.com", None, NameMatch.EXACT),
        ("git.example.com", 443, NameMatch.WILDCARD),
        ("git.example.com", 80, NameMatch.NONE),
        ("a.b.example.org", 1, NameMatch.WILDCARD),
        ("*.example.org", 1, NameMatch.WILDCARD),
        ("example.org", None, NameMatch.NONE),
        ("badexample.org", None, NameMatch.NONE),
        ("a.example.org.test", None, NameMatch.NONE),
    ):
        assert allowed.match_name(name, port) is expected, (name, port)
    assert not AllowList("none").match_name("none")


def test_addresses_match_within_their_family():
    allowed = AllowList(normalize(["192.0.2.0/24:80-90 192.0.2.7 [::/0]:443"]))
    for address, port, expected in (
        ("192.0.2.255", 90, True),
        ("192.0.2.255", 91, False),
        ("192.0.2.7", 91, True),
        ("192.0.3.0", 80, False),
        ("2001:db8::1", 443, True),
        ("198.51.100.1", 443, False),
    ):
        assert allowed.has_address(pack(address), port) is expected, (address, port)
