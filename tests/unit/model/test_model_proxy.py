"""What users type about proxies, the handshake, and the decisions that need no running program."""

import os
from types import SimpleNamespace

import pytest

from appswitch.launch import password_file
from appswitch.model import stand_ins
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, Refusal
from appswitch.model.options import no_proxy
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.options.proxy import Proxies, ProxyServer
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import granting
from appswitch.model.routing.results import ByProxy, Deny
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, UDP
from appswitch.peer.header import http_connect
from appswitch.switch.program_request import check_request
from appswitch.switch.settings.spec import SwitchSpec
from appswitch.switch.supervisor.programs.proxies import DefaultProxy
from appswitch.trap.options import ProgramOptions

SERVER = ProxyServer("proxy.test", 3128)
STAND_IN = stand_ins.addresses_for("a.test")[0]


def request(**options):
    return ProgramSpec({getattr(ProgramSpec, key): value for key, value in options.items()}).request()


def decide(entries, address, names, *, port=443, protocol=TCP, policy=None, egress="allow", **proxies):
    identity = Identity("client", pack("100.64.0.9"), (), 1000, True, True)
    restriction = granting.restriction(entries, False)
    caller = Caller(identity, egress, None, 1, restriction, Proxies(used=SERVER)._replace(**proxies))
    to = Lookup(address, port, protocol, names=names, gateways=[SimpleNamespace(state="up")])
    return route(caller, to, Access(policy and read(policy).policy("policy 1")))


@pytest.mark.parametrize(
    ("text", "url"),
    [
        (" HTTP://Proxy.Test.:3128/ ", "http://proxy.test:3128"),
        ("proxy", "http://proxy:80"),
        ("me@corp.test@[2001:DB8:0::1]:8080", "http://me@corp.test@[2001:db8::1]:8080"),
    ],
)
def test_a_url_is_normalized_and_stored(text, url):
    options = check_request(request(egress_proxy=text) | {"proxy_password": "secret" * ("@" in text)}).options
    assert options.proxies.used.url == url
    assert ProgramOptions.from_message(options.message()) == options
    assert "secret" not in repr(options.message())


@pytest.mark.parametrize(
    "text",
    [
        *("", "http://", "http://a.test:0", "http://a.test/secret.pac", "*.test", "a.test\r\nsecret: 1", "[ff02::1]:1"),
        *("https://a.test", "socks5://a.test", "me:secret@a.test", "http://me:se/c@ret@a.test", "me%3Asecret@a.test"),
        *("http://me:secret", "http://me:secret://x@a.test"),
    ],
)
def test_an_invalid_url_is_refused_without_being_quoted(text):
    with pytest.raises(Refusal, match=r"^--egress-proxy ") as refusal:
        check_request(request(egress_proxy=text))
    with pytest.raises(ValueError, match=r"^here: it ") as error:
        SwitchSpec.egress_proxy.parse(text, "here")
    assert "secret" not in f"{refusal.value} {error.value}"


def test_what_cannot_use_a_proxy_is_refused():
    given = request(egress_proxy="proxy.test:3128")
    with pytest.raises(Refusal, match="kernel cannot be used with --egress-proxy"):
        check_request(request(egress_proxy="proxy.test:3128", generator="kernel"))
    with pytest.raises(Refusal, match="needs a user"):
        check_request(given | {"proxy_password": "secret"})

    settings = SwitchSpec({}).with_value(SwitchSpec.egress_proxy, SERVER.url)
    container = Container("id", "", "", None)
    listed = check_request(request(egress_allow=["a.test"]))
    for refused in (listed, check_request(given)):
        with pytest.raises(Refusal, match="a container cannot use a proxy"):
            DefaultProxy(settings).apply(refused, container)
    assert DefaultProxy(settings).apply(listed, container._replace(is_exec=True)).options.proxies.used is None
    with pytest.raises(Refusal, match="cannot read /nonexistent"):
        DefaultProxy(settings.with_value(SwitchSpec.egress_proxy_password_file, "/nonexistent")).apply(listed, None)


def test_a_password_file_has_one_line(tmp_path):
    path = tmp_path / "password"
    path.write_bytes(" secret \r\n\r\n".encode("utf-8-sig"))
    path.chmod(0o604)
    password, [warning] = password_file.read(str(path), may_wait=False)
    assert (password, "chmod 600" in warning) == (" secret ", True)
    os.mkfifo(tmp_path / "pipe")
    for name, content in (("empty", b"\n"), ("lines", b"me\nsecret\n"), ("long", b"secret" * 9000), ("odd", b"se\xff")):
        (tmp_path / name).write_bytes(content)
    for name in ("empty", "lines", "long", "odd", "pipe", "missing", ""):
        with pytest.raises(ValueError, match=str(tmp_path / name)) as error:
            password_file.read(str(tmp_path / name), may_wait=False)
        assert "secret" not in str(error.value)


def test_no_proxy_is_read_as_other_programs_read_it():
    text = '"localhost, 127.0.0.1,.a.test;*.B.test:443 10.0.0.0/8,192.168.*,<local>,,[2001:db8::1]:22"'
    assert no_proxy.normalize(text) == "a.test *.a.test b.test:443 *.b.test:443 10.0.0.0/8 [2001:db8::1]:22"
    assert no_proxy.normalize("a.test,*") == no_proxy.ALL


def test_no_proxy_reads_an_address_with_a_prefix_length_as_a_range():
    text = "192.0.2.1/24,10.1.2.3/8:443,2001:db8::1/64,[fd00::1]/8:22,192.0.2.1/33,a.test/24"
    expected = no_proxy.normalize("192.0.2.0/24 10.0.0.0/8:443 2001:db8::/64 [fd00::]/8:22")
    assert no_proxy.normalize(text) == expected
    assert len(expected.split()) == 4


def test_a_stand_in_address_leads_to_the_proxy_or_nowhere():
    for changes in ({}, {"no_proxy": no_proxy.ALL}, {"no_proxy": "0.0.0.0/0"}, {"egress": "gateway"}):
        decision = decide("*.test", STAND_IN, ("liar.test", "a.test"), **changes)
        assert (type(decision), decision.host, decision.is_exempt) == (ByProxy, "a.test", False)
        assert isinstance(decide("*.test", STAND_IN, ("a.test",), protocol=UDP, **changes), Deny)
        assert isinstance(decide("0.0.0.0/0", STAND_IN, (), **changes), Deny)
        assert isinstance(decide("a.test:22 253.0.0.0/8", STAND_IN, ("a.test",), **changes), Deny)
        assert isinstance(decide("", STAND_IN, ("a.test",), used=None, **changes), Deny)


@pytest.mark.security
def test_the_proxy_gets_only_a_name_that_the_list_and_the_policy_allow():
    address, names = pack("192.0.2.1"), ("a.test", "b.test")
    policy = "default = 'deny'\n[[rule]]\nfrom = {}\nto = { domain = 'b.test' }\naction = 'allow'\n"
    assert decide("a.test:22 b.test", address, names).host == "b.test"
    assert decide("*.test", address, names, policy=policy).host == "b.test"
    assert decide("192.0.2.0/24", address, names).host == "192.0.2.1"


def test_a_request_has_only_text_that_we_have_checked():
    assert http_connect.request("2001:db8::1", 22, "a%0d", "b\r\n") == (
        b"CONNECT [2001:db8::1]:22 HTTP/1.1\r\nHost: [2001:db8::1]:22\r\nProxy-Authorization: Basic YQ06Yg0K\r\n\r\n"
    )
    with pytest.raises(ValueError, match="not an IPv4 or IPv6 address"):
        http_connect.request("a.test:22 HTTP/1.1\r\nX: .b.test", 443, "", "")


def test_a_response_ends_at_its_head_wherever_it_is_split():
    head = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nVia: x\r\n\r\n"
    for size in range(1, len(head) + 4):
        reader = http_connect.ResponseReader()
        rest = head + b"\r\n\r\ngreeting"
        while not reader.status:
            rest = rest[reader.feed(rest[:size]) :]
        assert (reader.status, rest) == (200, b"\r\n\r\ngreeting")
    for garbage in (b"S", b"HTTP/1.1 2000\r\n\r\n", b"HTTP/1.1 100 Continue\r\n\r\n" * 2000):
        with pytest.raises(http_connect.NotHttp):
            read_all(garbage)


def read_all(data):
    reader = http_connect.ResponseReader()
    while data:
        data = data[reader.feed(data) :]
