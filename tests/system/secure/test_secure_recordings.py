"""What the keys on an admin's disk reveal of traffic that was recorded earlier.

Gossip's own encryption uses a saved key, so only the tunnel protects a recording of it. The forward secrecy of
WireGuard and TLS 1.3 is taken as given: the tests show that all traffic uses them, with new keys for each session.
"""

from base64 import b64encode

import pytest

from appswitch.cluster.router import membership
from support.program import wait_until
from system.secure import using
from system.secure.recordings import Recording
from system.secure.using import LEAN, await_reached, client, has_marker, in_the_clear, server

pytestmark = pytest.mark.slow


def saved_by(host):
    return membership.load(using.memory(host))


def record_until(packets, is_complete):
    seen = []

    def read():
        seen.extend(packets())
        return is_complete(Recording.of(seen))

    wait_until(read, lambda: "a datagram that the saved keys decrypt")
    return Recording.of(seen)


def test_an_admins_keys_decrypt_nothing_since_the_cluster_was_created(hosts, udp_on):
    admin, member = lab = hosts(2)
    with lab.capture() as packets:
        using.secure(lab)
        member.cli("down")  # so that there is a second session between the same hosts
        member.up()
        server(udp_on, member, "web")
        await_reached(client(udp_on, admin), "web")
        seen = packets()
    recording = Recording.of(seen)
    assert not recording.gossip(saved_by(admin))
    assert not has_marker(seen)
    assert not in_the_clear(seen)
    assert not recording.datagrams_outside_wireguard()

    lasting_keys = {using.identity(host).host.tunnel_key for host in lab}
    for session_keys in (recording.wireguard_keys(), recording.tls_keys()):
        assert None not in session_keys
        assert len(set(session_keys) - lasting_keys) == len(session_keys) >= 2


def test_only_the_old_key_decrypts_gossip_from_before_a_conversion(hosts):
    using.need_wireguard()
    admin, _ = lab = hosts(2)
    with lab.capture() as packets:
        lab.up(*LEAN)
        old = saved_by(admin)
        recording = record_until(packets, lambda recording: recording.gossip(old))
    admin.cli("trust", "init")
    admin.cli("trust", "enforce")
    assert saved_by(admin).label == old.label
    assert not recording.gossip(saved_by(admin))


def test_an_admins_keys_decrypt_serfs_traffic(hosts):
    """The manual names this exception."""
    admin, member = lab = hosts(2)
    serf = ("--serf", b64encode(bytes(range(32))).decode())
    with lab.capture() as packets:
        using.found(admin, *serf)
        using.join(member, admin.token(), *serf, "--serf-join", admin.address)
        saved = saved_by(admin)
        recording = record_until(packets, lambda recording: recording.decrypt("", saved.serf.keys))
    assert not recording.gossip(saved)
