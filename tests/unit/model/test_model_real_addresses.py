"""Which addresses in the virtual and the link-local range count as real servers', and which clients get."""

import ipaddress
from contextlib import closing

import pytest

from appswitch.model import virtual_ip
from appswitch.model.address import pack, unpack
from appswitch.model.identity import ULA, Claim, Identity, link_local
from appswitch.model.options.allow_list import AllowList, link_local_entries, normalize
from appswitch.model.options.proxy import Proxies, parse_option
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import egress, granting
from appswitch.model.routing.results import ByProxy, Deny, Direct
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP
from appswitch.switch.program_request import ProgramRequest
from appswitch.switch.registry import Registry
from appswitch.table.outside.recent_addresses import MAX_ADDRESSES
from appswitch.table.store import Table
from appswitch.trap.options import ProgramOptions

SERVER, ROLES = "100.100.1.1", "169.254.77.7"
CLIENT = Identity("client", pack("100.64.1.1"), (), 0)


@pytest.mark.parametrize(
    ("address", "entries", "names", "facts", "expected"),
    [
        (SERVER, "", (), "", False),
        (SERVER, "", ("db.example",), "", True),
        (SERVER, "100.0.0.0/8", (), "", True),
        (SERVER, "100.0.0.0/7 0.0.0.0/0", (), "", False),
        (SERVER, f"{SERVER}:81 0.0.0.0/0", (), "", False),
        (SERVER, "100.100.0.0/16", ("db.example",), "former", False),
        (SERVER, SERVER, (), "former", True),
        (SERVER, SERVER, (), "former sandboxed", False),
        (ROLES, "169.254.77.6/31", ("metadata.example",), "", False),
        (ROLES, f"{ROLES}:80", (), "sandboxed", True),
        (unpack(ULA + pack(SERVER)[12:]), "fd00::/8", ("db.example",), "", False),
    ],
)
def test_what_opens_a_virtual_address(address, entries, names, facts, expected):
    listed = AllowList(entries) if entries else None
    keywords = {"was_virtual_ip": "former" in facts, "is_sandboxed": "sandboxed" in facts}
    assert egress.is_opened(pack(address), 80, listed, names, **keywords) == expected


def test_only_an_exact_setting_opens_a_former_virtual_ip():
    def is_virtual(address, *outside):
        return pack(address) in egress.Virtual("100.64.0.0/10", outside=outside, was_virtual_ip=pack(SERVER).__eq__)

    assert is_virtual(SERVER, "100.100.0.0/16")
    assert not is_virtual("100.100.1.2", "100.100.0.0/16")
    assert not is_virtual(SERVER, SERVER)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("169.254.0.0/16", "give each server's address"),
        ("0.0.0.0/0", "give each server's address"),
        ("96.0.0.0/4", "too wide"),
        ("fd00::1", "not an IPv4 address"),
        ("100.100.1.1:80", "not an IPv4 address"),
    ],
)
def test_a_setting_that_names_no_server_is_refused(text, reason):
    with pytest.raises(ValueError, match=reason):
        egress.check_outside_address(text)


def decide(address, policy=None, **keywords):
    caller = Caller(CLIENT, restriction=granting.restriction(address, False), **keywords)
    return route(caller, Lookup(pack(address), 80, TCP, virtual=True), Access(policy and read(policy).policy("p")))


@pytest.mark.security
def test_the_policy_applies_to_an_opened_address():
    rule = f"[[rule]]\naction = 'deny'\nfrom = {{ name = '*' }}\nto = {{ outside = true, ip = '{ROLES}' }}\n"
    assert type(decide(ROLES, "default = 'allow'\n" + rule)) is Deny
    assert type(decide(SERVER, "default = 'allow'\n" + rule)) is Direct


def test_a_link_local_address_is_never_asked_of_a_proxy():
    proxies = Proxies(used=parse_option("http://192.0.2.1:3128"))
    assert type(decide(ROLES, proxies=proxies)) is Direct
    assert type(decide(SERVER, proxies=proxies)) is ByProxy


def test_a_client_gets_no_address_of_a_cloud_or_of_a_named_server():
    def assigned(seed, **keywords):
        network = ipaddress.IPv4Network(virtual_ip.DEFAULT_RANGE)
        return virtual_ip.assign(
            name=None, ip=None, tags=(), uid=0, live={}, network=network, seed=seed, **keywords
        ).vip

    seeds = [str(number).encode() for number in range(2000)]
    assert {169, 170} <= {link_local(seed)[14] for seed in seeds}
    assert not {169, 170} & {assigned(seed)[14] for seed in seeds}
    assert assigned(b"1", is_real=assigned(b"1").__eq__) != assigned(b"1")


def test_the_link_local_entries_of_a_list():
    text = normalize([f"169.254.1.1:80 169.254.2.0/24 a169.254.3.3.example 169.254.4.4.example {ROLES}"])
    assert link_local_entries(text) == [pack("169.254.1.1"), pack(ROLES)]


def test_the_table_remembers_the_latest_former_addresses(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as table:
        for address in map(pack, (SERVER, ROLES)):
            table.set_claims(address, [Claim(None, address, 0)])
            assert address not in table.former_addresses
            table.set_claims(address, [])
        assert table.former_addresses.all() == [pack(SERVER)]

        later = [pack(f"100.65.{number // 256}.{number % 256}") for number in range(MAX_ADDRESSES)]
        table.former_addresses.add_all(later[:-1])
        assert pack(SERVER) in table.former_addresses
        table.former_addresses.add_all(later[-1:])
        assert pack(SERVER) not in table.former_addresses
        assert len(table.former_addresses.all()) == MAX_ADDRESSES // 2 + 1


def test_the_registry_skips_the_addresses_of_settings_and_lists():
    def second_client(*, setting=(), running="", own=""):
        registry = Registry(ipaddress.IPv4Network(virtual_ip.DEFAULT_RANGE), outside_addresses=setting)
        for text in (running, own):
            request = ProgramRequest(None, None, (), ProgramOptions(egress_allow=text), ("x",))
            entry = registry.claim(request, uid=0, pid=1)
        return unpack(entry.identity.vip)

    usual = second_client()
    assert usual not in (second_client(setting=(usual,)), second_client(running=usual), second_client(own=usual))
