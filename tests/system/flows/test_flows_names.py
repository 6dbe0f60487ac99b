"""Names in flows: those that did not resolve, and those of outside addresses."""

import socket
import threading
from contextlib import closing

import pytest

from appswitch.dns import message as dns
from appswitch.model.telemetry.traffic import TrafficLoad
from support import modes, needs
from support.program import wait_until
from support.released import Versions, use
from support.switch import Switch
from system.flows.asking import flows, request

LOOK_UP = """
from socket import getaddrinfo
def look_up(name):
    try: return getaddrinfo(name, 80)[0][4][0]
    except OSError: return None
"""


def serve_dns(sock):
    """Knows only `shop.example` and `blog.example`, which share an address."""
    while (received := sock.recvfrom(512))[0]:
        query, client = received
        labels, kind, _, end = dns.question(query)
        known = labels in ((b"shop", b"example"), (b"blog", b"example"))
        answers = [dns.record(dns.pointer(12), dns.A, 60, bytes([192, 0, 2, 7]))] * (known and kind == dns.A)
        flags = dns.QR | dns.RA | dns.RD | (0 if known else dns.NXDOMAIN)
        head = dns.HEADER.pack(int.from_bytes(query[:2]), flags, 1, len(answers), 0, 0)
        sock.sendto(b"".join([head, query[12:end], *answers]), client)


@pytest.fixture
def switch(appswitch_command):
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        server = threading.Thread(target=serve_dns, args=[sock])
        server.start()
        try:
            with closing(Switch(modes.possible()[0], appswitch_command)) as made:
                resolver = f"127.0.0.1:{sock.getsockname()[1]}"
                made.up("--workers", "1", "--resolver", resolver, "--dns-forward", "all")  # even for --egress deny
                yield made
        finally:
            sock.sendto(b"", sock.getsockname())
            server.join()


def test_a_failed_lookup_is_one_flow_with_a_name_that_the_client_can_reach(switch, program_on):
    for name, group in (("payments", "shop"), ("paymnets2", "other")):
        program_on(switch, name, options=["--tag", f"group={group}"])("held = listen(80)")
        switch.wait_service(name)
    web = program_on(switch, "web", options=["--tag", "group=shop", "--egress", "deny"])
    web(LOOK_UP)
    web("assert look_up('payments'); look_up('paymnets')")
    assert flows(switch, 1, "client service destination port verdict rule") == [
        ("web", None, "paymnets", 0, "failed", "name not found; did you mean 'payments'?")
    ]
    assert "paymnets" in switch.cli("flows")
    assert [row["service"] for row in request(switch, "flow_totals")] == ["(other)"]

    web("outcome_of(lambda: call(look_up('shop.example'), 443))")  # denied: nothing leaves
    assert flows(switch, 1, "destination dns_name", service="shop.example") == [("192.0.2.7", "shop.example")]
    links = {row["service"]: row for row in request(switch, "traffic", seconds=3600)["links"]}
    assert [links["192.0.2.7"][key] for key in ("dns_name", "denied", "refused_port")] == ["shop.example", 1, 443]
    assert (links["paymnets"]["unresolved"], links["paymnets"]["denied"]) == (1, 0)

    web("for n in range(200): look_up(f'flood{n}')")
    other = program_on(switch, "last")
    other(LOOK_UP)
    other("look_up('the-end')")
    wait_until(lambda: flows(switch, 1, "client", service="the-end"), lambda: "the last lookup")
    assert 0 < len(flows(switch, 1, "destination", service="flood*", limit=1000)) < 200


def test_a_denied_lookup_is_one_flow(switch, program_on):
    needs.allow_lists()
    build = program_on(switch, "build", options=["--egress-allow", "shop.example", "--egress-allow", "gone.example"])
    build(LOOK_UP)
    build("look_up('tracker.example'); look_up('gone.example')")  # both are reported after the same delay
    assert flows(switch, 2, "destination verdict") == [("tracker.example", "denied"), ("gone.example", "failed")]
    assert switch.cli("flows").splitlines()[1].split()[2:4] == ["tracker.example", "dns"]


def test_each_flow_names_the_site_that_was_looked_up_before_it(switch, program_on):
    web = program_on(switch, "web", options=["--egress", "deny"])  # nothing leaves
    web(LOOK_UP)
    web("outcome_of(lambda: call('192.0.2.7', 443))")
    sites = ["shop.example", "blog.example"] * 3
    for site in sites:  # the last of these lookups gets an answer that the relay has kept for reuse
        web(f"addresses = [look_up(name) for name in {[*sites, site]}]; outcome_of(lambda: call(addresses[-1], 443))")
    assert flows(switch, 7, "dns_name") == [(site,) for site in (None, *sites)]
    assert len(flows(switch, 3, "port", service="blog.example")) == 3


def test_details_of_a_load_travel_apart_from_what_older_hosts_read():
    load = TrafficLoad(refusals=3, reason="no", denied=2, refused_port=80)
    assert TrafficLoad.from_packed(load.packed()).with_details(load.details() | {"later": 1}) == load
    assert TrafficLoad.from_packed(load.packed()).with_details({}).denied == 0
    with pytest.raises(TypeError):
        load.with_details({"denied": "many"})


@pytest.mark.extended
def test_a_host_of_the_last_release_exchanges_flows_and_traffic(hosts, program_on, appswitch_command, public):
    new, old = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    new.up("--node-interface", "eth0", "--node-name", "new", "--resolver", "127.0.0.1:1")
    old.up("--join", new.token(), "--node-name", "old")
    lab.await_members()
    program_on(old, "early")("visit('127.0.0.1', 9)")
    program_on(new, "late")(LOOK_UP + "look_up('paymnets')")
    for host in (new, old):
        assert flows(host, 2, "client port verdict", all_hosts=True) == [("early", 9, "refused"), ("late", 0, "failed")]
        found = request(host, "traffic", all_hosts=True, seconds=3600)
        assert ([row["client"] for row in found["links"]], found["warnings"]) == (["early", "late"], [])
