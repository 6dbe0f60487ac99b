"""docs/guides/migrating.md works in a secure cluster, with PostgreSQL, Caddy, sshd and a laptop behind NAT."""

import http.client
import re
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from external.programs.pages import ROOT, Shell, is_as_documented
from support.internet import Internet
from support.modes import MODES, MYSELF, ORDINARY
from support.needs import need
from support.program import DEADLINE, wait_until
from support.sshd import SshServer, write_script
from support.switch import PATH

pytestmark = [
    pytest.mark.extended,
    pytest.mark.starts_first,
    pytest.mark.skipif(MYSELF.uid != 0, reason="hosts of a test's own need root"),
]

OLD_SERVER = "192.0.2.1"
SITE = "shop.corp.example"
BLOCK = re.compile(r"^<!-- (?:tested|file) on (\w+)(?:: (\S+))? -->\n```\w+\n(.*?)^```$", re.MULTILINE | re.DOTALL)
NAT = """
table ip nat {
    chain out { type nat hook postrouting priority srcnat; ip saddr 192.168.1.0/24 masquerade; }
}
table ip filter {
    chain through { type filter hook forward priority filter; oifname home ct state new drop; }
}
"""


def move_behind_nat(internet, laptop):
    router = internet.outside
    laptop.namespace.ip("link delete eth0")
    router.ip(f"link add home up type veth peer name wifi netns {laptop.namespace.path}")
    router.ip("addr add 192.168.1.1/24 dev home")
    router.sysctl("net/ipv4/ip_forward", 1)
    router.do(need("nft"), "-f", "-", text=NAT)
    laptop.namespace.ip_batch(
        "link set wifi up", "addr add 192.168.1.2/24 dev wifi", "route add default via 192.168.1.1"
    )


def start_old_servers(internet, ssh, python):
    host = internet[0]
    internet.add_address(OLD_SERVER)
    internet.records |= {"pg.corp.example": [OLD_SERVER], "old.corp.example": [OLD_SERVER], SITE: [host.address]}

    def start(*argv):
        words = [*internet.outside.enter(), *ssh.with_account(list(map(str, argv)), ORDINARY)]
        host.programs.append(host.start(words, "old", MYSELF))
        return host.programs[-1]

    binaries = max(Path("/usr/lib/postgresql").glob("*/bin"))
    assert start(binaries / "initdb", "-D", "data", "-U", "shop", "-A", "trust", "--no-sync").wait() == 0
    (host.work / "data/pg_hba.conf").write_text("host all all all trust\n")
    start(binaries / "postgres", "-D", "data", "-F", "-h", OLD_SERVER, "-k", "").wait_output("ready to accept")
    statements = ("create database shop", r"\c shop", "create table orders as select generate_series(101, 103)")
    assert start("psql", "-h", OLD_SERVER, "-U", "shop", "postgres", *(f"-c{each}" for each in statements)).wait() == 0
    (host.work / "index.html").write_text("old")
    start(python, "-um", "http.server", "8000").wait_output("Serving")


@contextmanager
def under_load(internet):
    """Send requests by HTTPS from outside, none of which may fail. Yields a function that returns the next replies."""
    context = ssl.create_default_context(cafile=internet[0].work / ".local/share/caddy/pki/authorities/local/root.crt")
    replies = []
    stopped = threading.Event()

    def send_requests():
        with closing(http.client.HTTPConnection(SITE)) as connection:
            sock = internet.outside.call(lambda: socket.create_connection((internet[0].address, 8443), DEADLINE))
            connection.sock = context.wrap_socket(sock, server_hostname=SITE)
            while not stopped.wait(0.01):
                connection.request("GET", "/")
                response = connection.getresponse()
                assert response.status == 200
                replies.append(response.read())

    def next_replies(count):
        start = len(replies) + len(clients)  # skips the requests in progress
        wait_until(lambda: len(replies) >= start + count or any(each.done() for each in clients), lambda: "replies")
        return replies[start : start + count]

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(send_requests) for _ in range(3)]
        try:
            yield next_replies
        finally:
            stopped.set()
            for client in clients:
                client.result()


def test_the_guide_moves_a_service_without_a_failed_request(appswitch_command, python):
    for program in ("caddy", "psql", "curl", "wg", "wireguard-go"):
        need(program)
    blocks = BLOCK.findall((ROOT / "docs/guides/migrating.md").read_text())
    command = appswitch_command(ORDINARY)
    with ExitStack() as stack:
        a, b, laptop = internet = stack.enter_context(closing(Internet(appswitch_command, 3, mode=MODES[2])))
        a.up("--node-interface=eth0", "--secure", "--node-name=a")
        b.up("--join", a.token(), "--node-name=b")
        internet.await_members([a, b])
        move_behind_nat(internet, laptop)
        ORDINARY.give(laptop.base)
        ssh = SshServer(b, command)
        start_old_servers(internet, ssh, python)
        (b.work / "index.html").write_text("new")
        write_script(b.work / "api", f"psql -U shop -c 'table orders' && exec {python} -m http.server 8000")

        hosts = {"a": a, "b": b, "laptop": laptop}
        prefix = ssh.with_account(["env", f"PATH={command.parent}:{ssh.folder}/bin:{PATH}"], ORDINARY)
        shells = {name: Shell(host, {}, root_prefix=prefix) for name, host in hosts.items()}
        for shell in shells.values():
            stack.callback(shell.close)
            stack.callback(shell.run, "kill $(jobs -p); wait")

        def follow(count):
            """Run the guide's next blocks."""
            for name, file, text in (blocks.pop(0) for _ in range(count)):
                if file:
                    (hosts[name].work / file).write_text(text)
                for line in () if file else text.splitlines():
                    shell = shells[name]
                    start = len(shell.program.output())
                    status = shell.run(line)
                    assert is_as_documented(line, status, shell.program.output()[start:]), f"{line}: {shell.program}"

        def await_instances(count):
            wait_until(lambda: [row["state"] for row in a.services("api")] == ["up"] * count, b.describe)

        follow(3)
        b.wait_service("db")
        with under_load(internet) as next_replies:
            assert set(next_replies(20)) == {b"old"}
            follow(1)
            await_instances(2)
            assert 0 < next_replies(100).count(b"new") < 25
            follow(1)
            await_instances(3)
            wait_until(lambda: 35 < next_replies(90).count(b"new") < 55, lambda: "half of the requests")
            follow(1)
            assert set(next_replies(20)) == {b"new"}
        follow(1)
        shells["laptop"].program.wait_output("localhost:8000 -> api:8000 via staging")
        follow(2)
        assert not blocks
        assert "101\n102\n103\n" in (laptop.work / "shop.sql").read_text()
        assert "Accepted publickey for guest from 10.77.0.254" in ssh.process.errors()  # the router's address
