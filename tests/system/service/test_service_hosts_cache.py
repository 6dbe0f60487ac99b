"""`run --hosts-cache` keeps frequent names in the program's /etc/hosts, for as long as they hold."""

import os
import signal

import pytest

from appswitch.launch.hosts_writer import next_text
from appswitch.relay.dns.hosts_cache import FREQUENT_AFTER, MAX_FREQUENT
from support.program import wait_until

pytestmark = pytest.mark.slow

OPTION = "--hosts-cache"


def cached(client):
    """Return the address of each name that was added to the client's file."""
    lines = client("open('/etc/hosts').read()").partition(OPTION)[2].splitlines()
    return {line.split()[-1]: line.split()[0] for line in lines if line}


def look_up_often(client, *names):
    client(f"len([gethostbyname(name) for name in {names!r} for _ in range({2 * FREQUENT_AFTER})])")


def await_cached(client, expected):
    def is_cached():
        look_up_often(client, *expected)
        return cached(client) == expected

    wait_until(is_cached, lambda: f"{expected}, but the file has {cached(client)}")


def relay_of(switch):
    return next(row["pid"] for row in switch.ask("status")["processes"] if row["role"] == "relay")


def test_the_file_follows_changes_faults_and_a_relay_that_hangs_or_crashes(switch, own_actor):
    server = own_actor("db", ip="10.8.0.1")
    server("1")
    own_actor("rare")("1")
    client, control = own_actor(options=[OPTION, "--link", "alias=db"]), own_actor()
    client("gethostbyname('rare')")
    look_up_often(client, "alias")
    look_up_often(control, "db")
    await_cached(client, {"db": "10.8.0.1"})
    assert cached(control) == {}

    switch.cli("fault", "add", "--to", "db", "--dns-fail")
    wait_until(lambda: not cached(client), lambda: "the fault", timeout=30)
    switch.cli("fault", "clear")
    await_cached(client, {"db": "10.8.0.1"})

    os.kill(relay := relay_of(switch), signal.SIGSTOP)
    try:
        await_cached(client, {})
    finally:
        os.kill(relay, signal.SIGKILL)
    await_cached(client, {"db": "10.8.0.1"})

    server.close()
    wait_until(lambda: not cached(client), lambda: "the name's removal", timeout=30)
    own_actor("db", ip="10.8.0.2")("1")
    await_cached(client, {"db": "10.8.0.2"})


@pytest.mark.extended
def test_the_file_gets_only_a_few_names(switch, own_actor):
    addresses = {f"db{number}": f"10.8.0.{number + 1}" for number in range(MAX_FREQUENT + 1)}
    for name, address in addresses.items():
        switch.run(["sh", "-c", "echo started; exec sleep 600"], name=name, ip=address).wait_output("started")
    client = own_actor(options=[OPTION])
    look_up_often(client, *addresses)
    addresses.popitem()
    await_cached(client, addresses)


@pytest.mark.security
def test_it_is_refused_with_an_allow_list(switch):
    done = switch.check(["true"], options=[OPTION, "--egress-allow", "none"], status=125)
    assert "cannot be used with an allow list" in done.stderr


@pytest.mark.parametrize("own", [b"", b"127.0.0.1 localhost # db\n", b"127.0.0.1 localhost"])
def test_a_changed_line_is_removed_before_its_successor_is_added(own):
    first = next_text(own, b"10.8.0.1 db\n\n")
    assert first.splitlines()[-1] == b"10.8.0.1 db"
    assert next_text(first, b"10.8.0.1 db\n10.8.0.3 web\n") == first + b"10.8.0.3 web\n"
    assert next_text(first, b"10.8.0.2 db\n") == own


def test_the_files_own_entries_take_precedence():
    own = b"192.0.2.1 DB\n10.8.0.3 laptop\n"
    assert next_text(own, b"10.8.0.1 db\n10.8.0.3 web\n") == own
