"""The tunnel's decisions: its state, its fault, its MTU and its range."""

import asyncio
from ipaddress import IPv4Network

import pytest

from appswitch.cli.checks import from_message
from appswitch.cluster import token
from appswitch.features.kernel import layout
from appswitch.linux.network import wireguard
from appswitch.model.secure import path_mtu, tunnel, tunnel_health
from appswitch.model.secure.tunnel_health import (
    DOWN,
    UP,
    ProbeOutcome,
    TunnelEnd,
    TunnelEvidence,
    TunnelHealth,
    diagnose,
)

ANSWERED, REFUSED, TIMED_OUT, SILENT, STALLED = ProbeOutcome
NOTHING_ARRIVES = TunnelEnd(receives=False)


@pytest.mark.parametrize(
    ("fault", "evidence"),
    [
        ("udp-port", TunnelEvidence(TIMED_OUT, ANSWERED, here=NOTHING_ARRIVES)),
        ("udp-port", TunnelEvidence(TIMED_OUT, ANSWERED, there=NOTHING_ARRIVES)),
        ("firewall", TunnelEvidence(TIMED_OUT, ANSWERED)),
        ("firewall", TunnelEvidence(TIMED_OUT, TIMED_OUT)),
        ("firewall", TunnelEvidence(TIMED_OUT, ANSWERED, TunnelEnd(may_send=False), NOTHING_ARRIVES)),
        ("firewall", TunnelEvidence(REFUSED, ANSWERED)),
        ("firewall", TunnelEvidence(REFUSED, REFUSED, is_live=True)),
        ("mtu", TunnelEvidence(STALLED, ANSWERED)),
        ("route", TunnelEvidence(TIMED_OUT, ANSWERED, TunnelEnd(is_routed=False), NOTHING_ARRIVES)),
        ("remote-route", TunnelEvidence(TIMED_OUT, ANSWERED, NOTHING_ARRIVES, TunnelEnd(is_routed=False))),
        ("wireguard", TunnelEvidence(TIMED_OUT, ANSWERED, TunnelEnd(responds=False), NOTHING_ARRIVES)),
        ("remote-wireguard", TunnelEvidence(TIMED_OUT, ANSWERED, NOTHING_ARRIVES, TunnelEnd(responds=False))),
        ("host", TunnelEvidence(TIMED_OUT, TIMED_OUT, NOTHING_ARRIVES, is_live=True)),
        ("host", TunnelEvidence(TIMED_OUT, REFUSED, NOTHING_ARRIVES)),  # after `down`
        ("host", TunnelEvidence(REFUSED, REFUSED)),  # its switch was killed
        ("host", TunnelEvidence(SILENT, TIMED_OUT)),  # its switch hangs
    ],
)
def test_each_fault_is_recognized(fault, evidence):
    assert diagnose(evidence) == fault


def test_doctor_splits_each_message_before_its_remedy():
    for fault in tunnel_health.FAILURES:
        finding = from_message("problem", tunnel_health.describe(fault, "h2", 7943, "247.0.0.2"))
        assert finding.fix == tunnel_health.explain(fault, 7943, "247.0.0.2")[1]
    [message] = tunnel_health.describe_reports({"a": "firewall", "b": ["malformed"], "c": "host", "d": None}, 7943)
    assert message.startswith("a cannot reach this host")


def test_slow_answers_and_restarts_do_not_take_a_tunnel_down():
    up = TunnelHealth().passed(0)
    assert up.failed(None, 1, 60).state == UP  # one probe, however long it took
    refused = up.failed(None, 1, 1).failed("host", 2, 4).failed("host", 5, 9)
    assert (refused.state, refused.failure) == (UP, None)
    assert refused.passed(10).failed(None, 11, 17).failed("host", 17, 18).state == UP
    down = refused.failed("host", 10, 12)
    assert (down.state, down.failure) == (DOWN, "host")
    assert down.failed("firewall", 13, 19).failure == "host"  # the evidence of a tunnel that is just coming back
    assert down.failed("firewall", 13, 19).failed("firewall", 20, 26).failure == "firewall"
    assert down.passed(13) == TunnelHealth(UP, None, 13)


def test_tunnels_in_doubt_are_probed_first():
    tunnels = {f"up{number}": TunnelHealth(UP, None, number) for number in range(500)}
    tunnels |= {f"dead{number}": TunnelHealth(DOWN, "host", number, 0) for number in range(500)}
    live = {*(key for key in tunnels if key.startswith("up")), "dead400"} - {"up300"}
    assert tunnel_health.due(tunnels, live, 1000) == ["up300", "dead400", "up0", "dead0"]
    assert len(tunnel_health.due(dict.fromkeys(tunnels, TunnelHealth()), live, 0)) == 16


def test_the_mtu_is_found_from_any_start():
    async def search(path, current, limit):
        rounds = []

        async def measure(sizes):
            rounds.append(sizes)
            return max((size for size in sizes if min(limit, size + -size % 16) <= path), default=0)

        return await path_mtu.search(measure, current, limit), len(rounds)

    async def check():
        for limit in (1420, 8921):
            for path in range(500, 9100, 37):
                expected = limit if path >= limit else max(576, path - path % 16)
                for current in (576, 1200, limit):
                    found, rounds = await search(path, current, limit)
                    assert (found, rounds <= 5) == (expected, True)
                assert await search(path, expected, limit) == (expected, 1)

    asyncio.run(check())
    assert [path_mtu.ceiling(1420, limit) for limit in (8921, 1420, 1320, 100)] == [1420, 1420, 1312, 576]
    assert [path_mtu.next_to_try(size, 1420) for size in (1420, 1200, 576)] == [1200, 576, 1420]


def test_the_range_is_in_the_label():
    longest = IPv4Network("100.127.252.0/22")
    for text in ("247.0.0.0/8", "10.200.0.0/16", "1.0.0.0/9", "254.255.255.0/24"):
        label = token.new_label(longest, network := tunnel.check_range(text))
        assert token.decode(token.encode(token.Token(label, bytes(32), (("10.0.0.1", 1),)))).label == label
        assert (tunnel.network_of(label), token.range_of(label), tunnel.default_ports(label)) == (
            network,
            longest,
            "own",
        )
    for released in ("0123abcd", "0123abcd-198-18-0-0-15"):
        assert (tunnel.network_of(released), tunnel.default_ports(released)) == (tunnel.DEFAULT_NETWORK, "all")
    for text in ("10.0.0.0/7", "10.0.0.0/25", "127.1.0.0/16", "230.0.0.0/8", "10.0.0.1/16", "fd00::/16", ""):
        with pytest.raises(ValueError, match=r"give|write"):
            tunnel.check_range(text)
    small = IPv4Network("10.9.9.0/24")
    all_but_one = {str(address) for address in small.hosts()} - {"10.9.9.7"}
    assert tunnel.free_address(bytes(32), all_but_one, small) == "10.9.9.7"
    assert tunnel.free_address(bytes(32), {*all_but_one, "10.9.9.7"}, small) is None
    assert [tunnel.host_bytes(each, small) for each in ("::ffff:10.9.9.7", "10.9.8.7", "::1")] == [b"\t\t\a", b"", b""]
    assert layout.tunnel_range(tunnel.DEFAULT_NETWORK) == 247 | 0xFF << 32  # as the hooks expect it


@pytest.mark.parametrize(
    ("received", "handshake_age", "expected"), [(148, 1e9, True), (148, 181, True), (148, 5, False), (0, 1e9, False)]
)
def test_a_handshake_is_incomplete_if_bytes_arrive_without_a_session(received, handshake_age, expected):
    assert tunnel_health.is_handshake_incomplete(received, handshake_age) == expected


def test_the_reason_of_nft_is_reported():
    output = "/dev/stdin:9:3-8: Error: Could not process rule: No such file\n  socket wildcard 0 accept\n  ^^^^^^"
    assert wireguard._reason(output) == "Could not process rule: No such file, in `socket wildcard 0 accept`"


def test_a_working_tunnel_is_measured_only_for_a_cause_or_at_its_turn():
    schedule = path_mtu.MeasurementSchedule(0)
    sizes = dict.fromkeys("abc", (1420, 1420))

    def measured():
        due = [key for key in sizes if schedule.is_due(key, *sizes[key])]
        for key in due:
            schedule.record(key, *sizes[key])
        return "".join(due)

    assert measured() == "abc"
    turns = ""
    for now in range(4 * int(path_mtu.ROUTINE_INTERVAL) + 1):
        schedule.tick(now)
        turns += measured()
    assert turns == "abca"
    schedule.request("b")
    assert measured() == "b"
    sizes["c"] = 1200, 1200
    assert [measured() for _ in range(3)] == ["c", "abc", ""]
