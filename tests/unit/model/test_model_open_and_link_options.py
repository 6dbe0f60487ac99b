"""The switch checks and stores `--open` and `--link`, and DNS follows the links."""

import pytest

from appswitch.dns import message as dns
from appswitch.dns.answers import Forward, WithAliases, WithExpectedNames, decide
from appswitch.model.identity import Refusal
from appswitch.model.virtual_ip import DEFAULT_RANGE, check_range, derived_vip
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Registry
from appswitch.trap.options import ProgramOptions


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *(({"open": [text]}, "--open takes") for text in ("", "0", "80:", "65536", "127.0.0.1:80:80", "80/udp")),
        ({"open": ["80:1", "80:2"]}, "both 1 and 2"),
        ({"open": [str(port) for port in range(1, 34)]}, "at most 32"),
        ({"link": ["a"]}, "ALIAS=NAME"),
        ({"link": ["localhost=a"]}, "--link: .* reserved"),
        ({"link": ["a="]}, "--link: .* cannot be a name"),
        ({"link": ["a=b", "A=c"]}, "both b and c"),
        ({"link": [f"a{index}=b" for index in range(1001)]}, "at most 1000"),
        ({"link": [f"a{index}={'b' * 60}" for index in range(1000)]}, "characters"),
    ],
)
def test_invalid_options_are_refused(options, message):
    with pytest.raises(Refusal, match=message):
        check_request({"name": "web", "options": options})


def test_open_needs_a_name():
    with pytest.raises(Refusal, match="--name"):
        check_request({"ip": "10.1.2.3", "options": {"open": ["80"]}})


def test_both_options_are_stored():
    options = {"open": ["80", "8080:81", "80"], "link": ["Pay.appswitch=pay.shop"], "wait_for": ["pay"], "at": []}
    request, network = {"name": "web", "hostname": None, "options": options}, check_range(DEFAULT_RANGE)
    checked = Registry(network).claim(check_request(request), uid=0, pid=1).options
    assert (checked.open, checked.link) == (((80, 80), (8080, 81)), {"pay": "pay.shop"})
    assert checked.wait_for[0].vip == derived_vip("pay.shop", network)
    assert ProgramOptions.from_message(checked.message()) == checked


class Names:
    """A directory of three running programs, of which only `pay.shop` has a service."""

    def addresses(self, name):
        return {"pay": ["10.0.0.1"], "pay.shop": ["10.0.0.2"], "db": ["10.0.0.3"]}.get(name)

    def names(self, address):
        return []

    def serves(self, name, protocol, port):
        return name == "pay.shop"


def test_dns_follows_links():
    links = {"pay": "pay.shop", "db": "db.shop", "soon": "soon.shop"}
    directory = WithAliases(WithExpectedNames(Names(), {"soon.shop": "10.0.0.4"}), links)

    def ask(name, kind=dns.A):
        query = dns.HEADER.pack(1, 0, 1, 0, 0, 0) + dns.name(name.encode().split(b".")) + bytes([0, kind, 0, dns.IN])
        return decide(query, directory, over_tcp=False)

    assert ask("_80._tcp.pay", dns.SRV).message.endswith(bytes([10, 0, 0, 2]))
    assert ask("soon").message.endswith(bytes([10, 0, 0, 4]))
    for name in ("db", "db.appswitch", "_80._tcp.db"):
        assert (
            dns.rcode(ask(name).message) == dns.NXDOMAIN
        )  # the link hides the program `db`, although its target is absent
    assert ask("www.pay") == Forward()
