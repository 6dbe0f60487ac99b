"""The troubleshooting guide's commands show the packets of each kind of connection, and no others."""

import re
import shlex
from contextlib import ExitStack, closing

import pytest

from external.programs.pages import ROOT
from support.internet import Internet
from support.modes import MODES, MYSELF
from support.needs import need
from support.program import wait_until
from system.service.acting import start_actor
from system.service.sharing import actor_file

__all__ = ["actor_file"]

pytestmark = [pytest.mark.slow, pytest.mark.skipif(MYSELF.uid != 0, reason="hosts and tcpdump need root")]

SECTION = (ROOT / "docs/guides/troubleshooting.md").read_text().partition("## See the packets")[2].partition("\n## ")[0]
LISTING = re.search(r"^appswitch (ps .*)$", SECTION, re.MULTILINE)[1].split()
COMMANDS = {place: line for line, place in re.findall(r"^sudo (.*?) +# (.*)$", SECTION, re.MULTILINE)}
OUTSIDE = "192.0.2.7"
#: The transport, the guide's comment and the destination of each kind of connection.
CONNECTIONS = [
    ("tcp", "on one host", ("web", 80)),
    ("remote", "to another host", ("db", 5432)),
    ("egress", "to the outside", (OUTSIDE, 443)),
]


@pytest.fixture(scope="module", params=["plain", "secure"])
def world(request, appswitch_command, actor_file, python):
    """Yield a host, and its client with one open connection of each kind."""
    with closing(Internet(appswitch_command, 2, mode=MODES[0])) as lab, ExitStack() as stack:
        near, far = lab
        lab.serve(OUTSIDE, 443)
        if request.param == "secure":
            need("wireguard-go")
        near.up("--node-interface", "eth0", *(["--secure"] if request.param == "secure" else []))
        far.up("--join", near.token())
        lab.await_members()
        for host, name, port in ((near, "web", 80), (far, "db", 5432)):
            server = stack.enter_context(closing(start_actor(host, actor_file.parent, python, name)))
            server(f"l = listen({port})")
            near.wait_service(name, port)
        client = stack.enter_context(closing(start_actor(near, actor_file.parent, python, "client")))
        client(f"socks = {{way: call(*to) for way, _, to in {CONNECTIONS}}}")
        yield near, client


def listed(host, transport):
    """Return CAPTURE_PID and CAPTURE_FILTER from the guide's listing."""
    header, *lines = (re.split(" {2,}", line) for line in host.cli(*LISTING).splitlines())
    [row] = (row for line in lines if (row := dict(zip(header, line, strict=True)))["TRANSPORT"] == transport)
    return row["CAPTURE_PID"], row["CAPTURE_FILTER"]


def start_tcpdump(stack, host, place, pid, expression):
    """Start the guide's command with these values in the place of the example's."""
    need("tcpdump")
    *words, _ = (pid if word.isdigit() else word for word in shlex.split(COMMANDS[place]))
    tcpdump = host.start([*words, "-l", "--immediate-mode", expression], "tcpdump", MYSELF)
    stack.callback(tcpdump.stop)
    wait_until(lambda: "listening on" in tcpdump.errors(), lambda: str(tcpdump))
    return tcpdump


@pytest.mark.parametrize(("transport", "place", "destination"), CONNECTIONS, ids=lambda value: str(value)[:6])
def test_the_listed_filter_selects_one_connection(world, transport, place, destination):
    host, client = world
    pid, expression = listed(host, transport)
    assert (pid != "-") == ("nsenter" in COMMANDS[place])
    with ExitStack() as stack:
        one = start_tcpdump(stack, host, place, pid, expression)
        every = start_tcpdump(stack, host, place, pid, expression.rpartition(" and ")[0])
        client(f"with call{destination} as new: new.sendall(b'a new connection')")
        every.wait_output("a new connection")
        client(f"socks[{transport!r}].sendall(b'the listed connection')")
        one.wait_output("the listed connection")
        assert "a new connection" not in one.output()


def test_what_ss_and_nmap_show(world):
    host, client = world
    seen = client(f"__import__('subprocess').check_output([{need('ss')!r}, '-Htn'], text=True)")
    assert "127.0.0.1:1" in seen.split()
    assert OUTSIDE not in seen
    assert OUTSIDE in host.namespace.do("ss", "-Htn")

    scan = host.check([need("nmap"), "--unprivileged", "-p", "53,79,80", "web"], status=0).stdout
    assert re.findall(r"(\d+)/tcp +open", scan) == ["80"]
