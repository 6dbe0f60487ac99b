"""What root's switch derives from a name, such as a URL, belongs to the user of that name."""

import json
import os
import shutil
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import OpenPort
from appswitch.model.identity import Claim, Refusal
from appswitch.model.virtual_ip import DEFAULT_RANGE, derived_vip
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Registry
from appswitch.table.store import Table
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.program import DEADLINE, Program, wait_until
from support.switch import Switch
from system.api.shop import free_port
from system.service.loads import cluster_of_one

pytestmark = [
    pytest.mark.slow,
    pytest.mark.security,
    pytest.mark.skipif(MYSELF.uid != 0, reason="three users are needed"),
]

OTHER = Person(ORDINARY.uid + 1, ORDINARY.gid + 1)


class Machine:
    """Root's switch, and web servers that all open one port."""

    def __init__(self, switch: Switch, python: str) -> None:
        self.switch = switch
        self.port = free_port()
        self.server = [python, "-S", shutil.copy(Path(__file__).parent / "src/name_server.py", switch.base)]
        self.cleanup = ExitStack()

    def serve(self, name: str, user: Person, *, is_open: bool = True) -> Program:
        options = ["--open", str(self.port)] if is_open else []
        program = self.switch.run([*self.server, str(self.port), name], name=name, options=options, user=user)
        self.cleanup.callback(program.stop)
        program.wait_output("ready")
        return program

    def refusal(self, user: Person, *options: str) -> str:
        return self.switch.check(["true"], options=options, user=user, status=125).stderr

    def get(self, host: str, user: Person = ORDINARY) -> str:
        """Return the body of the answer that a user gets at a host below localhost."""
        with socket.socket() as sock, sock.makefile() as answer:
            os.fchown(sock.fileno(), user.uid, -1)
            sock.settimeout(DEADLINE)
            sock.connect(("127.0.0.1", self.port))
            sock.sendall(f"GET / HTTP/1.0\r\nHost: {host}.localhost\r\n\r\n".encode())
            return answer.read().partition("\n\n")[2]

    def reserve(self, pattern: str) -> None:
        """Apply a policy that reserves names for the ordinary user, until the end of the test."""
        policy = self.switch.base / "policy.toml"
        policy.write_text(f'default = "allow"\n[[owner]]\nname = "{pattern}"\nby = {{ user = {ORDINARY.uid} }}\n')
        self.switch.cli("policy", "apply", str(policy))
        self.cleanup.callback(self.switch.cli, "policy", "rollback", "0")

    @contextmanager
    def application(self, name: str, *keys: str) -> Iterator[str]:
        """Run an application of the ordinary user in a new folder. Yield what `app up` has said."""
        folder = self.switch.work / f"{name}-{len(list(self.switch.work.iterdir()))}"
        folder.mkdir()
        command = json.dumps([*self.server, str(self.port), folder.name])
        lines = [f'name = "{name}"', "[web]", f"run = {command}", f"ready = {self.port}", *keys]
        (folder / "app.toml").write_text("\n".join(lines))
        try:
            yield self.switch.control("app", "up", "-d", user=ORDINARY, status=0, cwd=folder).stderr
        finally:
            self.switch.control("app", "down", user=ORDINARY, cwd=folder)


@pytest.fixture(scope="module")
def shared_switch(appswitch_command: Callable[[Person], Path]) -> Iterator[Switch]:
    with closing(Switch(MODES[2], appswitch_command)) as switch:
        switch.up(*cluster_of_one())
        yield switch


@pytest.fixture
def machine(shared_switch: Switch, python: str) -> Iterator[Machine]:
    made = Machine(shared_switch, python)
    with made.cleanup:
        yield made


def test_a_running_program_keeps_its_url(machine: Machine) -> None:
    first = machine.serve("fix.shop", ORDINARY)
    refusal = machine.refusal(OTHER, "--name", "fix-shop", "--open", str(machine.port))
    assert f"http://fix-shop.localhost belongs to fix.shop, a running program of user {ORDINARY.uid}" in refusal
    machine.serve("fix-shop", OTHER, is_open=False)
    [row] = machine.switch.services("fix-shop")
    with pytest.raises(SwitchError, match="belongs to fix"):
        machine.switch.request(OpenPort(program=row["program"], port=machine.port))
    machine.serve("acme.fix-shop", OTHER)
    assert [machine.get(host) for host in ("fix-shop", "acme.fix-shop")] == ["fix.shop"] * 2
    assert machine.get("acme-fix-shop") == machine.get("acme.fix-shop", OTHER) == "acme.fix-shop"

    first.stop()
    wait_until(lambda: "fix.shop" not in [row["name"] for row in machine.switch.ask("ps")], lambda: "its end")
    machine.serve("fix_shop", OTHER)
    assert machine.get("fix-shop") == "fix_shop"


def test_owners_cover_urls_and_derived_names(machine: Machine) -> None:
    machine.serve("a-blog", OTHER)
    assert machine.get("a-blog") == "a-blog"
    machine.reserve("*.blog")
    wait_until(lambda: machine.get("a-blog") != "a-blog", lambda: "the loss of its URL")
    assert "localhost:" not in json.dumps(machine.switch.services("a-blog"))
    refusal = machine.refusal(OTHER, "--name", "b-blog", "--open", str(machine.port))
    assert "may not claim the URL http://b-blog.localhost" in refusal
    machine.serve("a.blog", ORDINARY)
    assert machine.get("a-blog") == machine.get("a-blog", OTHER) == "a.blog"
    machine.reserve("wiki")
    assert "may not claim the name" in machine.refusal(OTHER, "--name", "_80._tcp.wiki")


def test_the_second_of_two_own_names_with_one_url_says_so(machine: Machine) -> None:
    assert not machine.serve("my_shop", ORDINARY).errors()
    warning = "leads to my-shop, and my_shop is at http://my_shop.localhost"
    with machine.application("my-shop", f"open = {machine.port}") as said:
        assert warning in said
        assert machine.get("my_shop") == "my_shop"
    assert "my.shop is at http://my.shop.localhost" in machine.serve("my.shop", ORDINARY).errors()


def test_the_names_of_instances_and_markers_go_with_their_name(machine: Machine) -> None:
    machine.serve("web", ORDINARY, is_open=False)
    for options in ("--name=instances.web", "--name=migrate.ready.web", "--name=a --hostname=_80._tcp.web"):
        assert "goes with 'web', which belongs to a running program" in machine.refusal(OTHER, *options.split())
    machine.switch.check(["true"], name="instances.web", user=ORDINARY, status=0)
    machine.serve("instances.api", OTHER, is_open=False)
    assert "goes with 'instances.api'" in machine.refusal(ORDINARY, "--name=api")


def test_the_forwarder_of_root_leaves_a_name_to_its_user(
    machine: Machine, appswitch_command: Callable[[Person], Path]
) -> None:
    with machine.application("store"):
        argv = [str(appswitch_command(MYSELF)), "forward", f"{machine.port}:store/web:{machine.port}"]
        forwarder = machine.switch.start(argv, "forward", MYSELF)
        machine.cleanup.callback(forwarder.stop)
        forwarder.wait_output(" -> ")
        first = machine.get("any", MYSELF)
    assert f"user {ORDINARY.uid}" in machine.refusal(OTHER, "--name=store", f"--tag=forward.guest-of={OTHER.uid}")
    with machine.application("store"):
        second = machine.get("any", MYSELF)
    assert first != second
    assert {first.partition("-")[0], second.partition("-")[0]} == {"store"}


@pytest.mark.parametrize(("running", "wanted"), [("web", "instances.web"), ("instances.web", "web")])
def test_derived_names_belong_to_their_user_on_other_hosts_too(running: str, wanted: str, tmp_path: Path) -> None:
    network = IPv4Network(DEFAULT_RANGE)
    vip = derived_vip(running, network)
    request = check_request({"name": wanted}, ["true"], None)
    with closing(Table(str(tmp_path))) as table:
        table.apply_host_claims("far", {vip: [Claim(running, vip, ORDINARY.uid, host="far")]})
        with pytest.raises(Refusal, match=f"user {ORDINARY.uid} on host far"):
            Registry(network).claim(request, uid=OTHER.uid, pid=1, hosts=table)
        assert Registry(network).claim(request, uid=ORDINARY.uid, pid=1, hosts=table).identity.name == wanted
