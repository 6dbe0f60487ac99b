"""What `--open` and `--link` decide without I/O."""

from random import Random

import pytest

from appswitch.dns import message as m
from appswitch.dns.answers import Forward, WithAliases, WithExpectedNames, decide
from appswitch.model.apps import opening_http
from appswitch.model.apps.opening import Url
from appswitch.model.apps.opening_http import MAX_HEAD, BadRequest, host_of
from appswitch.model.identity import Refusal
from appswitch.model.virtual_ip import DEFAULT_RANGE, check_range, derived_vip
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Registry
from appswitch.trap.options import ProgramOptions


def outcome(data):
    try:
        return host_of(data)
    except BadRequest as error:
        return error.status


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"GET / HTTP/1.1\r\nhOsT:\t A.localhost.:80 \r\n", "a.localhost"),
        (b"\r\nGET / HTTP/1.0\nHost: [::1]:80\n", "[::1]"),
        (b"GET / HTTP/1.1\r\nX-Host: a\r\nX: Host: b\r\n Host: c\r\nHost: d\r\nHost: e\r\n", "d"),
        (b"GET / HTTP/1.1\r\nHost: a.localhost", None),
        (b"GET / HTTP/1.1\r\n\r\nHost: a\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: \r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a b\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: \xff\r\n", 400),
        (b"PRI * HTTP/2.0\r\n", 400),
        (b"SSH-2.0-client\r\n", 400),
        (b"\x16", 400),
    ],
)
def test_the_host_of_a_request(data, expected):
    assert outcome(data) == expected


def test_the_limit_is_exact():
    start, end = b"GET /", b" HTTP/1.1\r\nHost: a\r\n"
    room = MAX_HEAD - len(start + end)
    assert [outcome(start + b"x" * size + end) for size in (room, room + 1)] == ["a", 431]


def test_the_result_does_not_depend_on_how_bytes_arrive():
    random = Random(1)
    for _ in range(400):
        host, newline = f"n{random.randrange(1000)}.localhost", random.choice(["\r\n", "\n"])
        headers = random.choices(["X-Host: x", "Accept: */*", "Referer: host: y", "Hosts: z"], k=random.randrange(4))
        headers.insert(random.randint(0, len(headers)), f"{random.choice(['Host', 'HOST'])}: {host.upper()}:8")
        data = bytearray(newline.join(["POST /host: HTTP/1.1", *headers, "", "Host: b\n"]).encode())
        assert outcome(bytes(data)) == host
        for _ in range(random.randrange(3)):
            data[random.randrange(len(data))] = random.choice([*b"\r\n :\0", random.randrange(256)])
        results = [outcome(bytes(data[:size])) for size in range(len(data) + 1)]
        assert set(results[results.count(None) :]) <= {results[-1]}, data


def test_a_long_list_of_urls_is_cut():
    urls = [Url(f"n{index}.localhost", 80) for index in range(opening_http.MAX_LISTED + 7)]
    page = opening_http.unknown_host("localhost", urls).encode().decode()
    assert (page.count("<a href"), "and 7 more" in page) == (opening_http.MAX_LISTED, True)


def test_hosts_and_names_stay_text_in_the_page():
    page = opening_http.unknown_host("<b>.localhost", [Url('"><b>', 80)]).encode().decode()
    assert ("<b>" in page, page.count("&lt;b&gt;"), page.count("&quot;")) == (False, 3, 2)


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
    def addresses(self, name):
        return {"pay": ["10.0.0.1"], "pay.shop": ["10.0.0.2"], "db": ["10.0.0.3"]}.get(name)

    def names(self, address):
        return []

    def serves(self, name, protocol, port):
        return name == "pay.shop"


def test_dns_follows_links():
    links = {"pay": "pay.shop", "db": "db.shop", "soon": "soon.shop"}
    directory = WithAliases(WithExpectedNames(Names(), {"soon.shop": "10.0.0.4"}), links)

    def ask(name, kind=m.A):
        query = m.HEADER.pack(1, 0, 1, 0, 0, 0) + m.name(name.encode().split(b".")) + bytes([0, kind, 0, m.IN])
        return decide(query, directory, over_tcp=False)

    assert ask("_80._tcp.pay", m.SRV).message.endswith(bytes([10, 0, 0, 2]))
    assert ask("soon").message.endswith(bytes([10, 0, 0, 4]))
    for name in ("db", "db.appswitch", "_80._tcp.db"):
        assert ask(name).message[3] & 15 == m.NXDOMAIN
    assert ask("www.pay") == Forward()
