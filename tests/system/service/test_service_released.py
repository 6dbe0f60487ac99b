"""What worked with the previous release works with today's: beside it, in its place, and with its commands."""

import json
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from appswitch.cluster.token import Token, encode
from appswitch.model.options.program_spec import FIELDS
from support import modes
from support.ports import quiet_ports
from support.program import wait_until
from support.released import Versions, keys, use
from support.switch import Switch
from system.service.acting import Actor, start_actor
from system.service.loads import Loads, cluster_of_one, roles

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

#: The listings whose JSON is compared.
_LISTINGS = (
    *("ps", "ps --connections", "services", "status", "members", "config show", "key list", "inspect shop"),
    "resolve shop:80 --tag group=1",
)
#: These listed the hosts of still older releases, and neither the manual nor the help has shown them.
_UNDOCUMENTED_KEYS = {".policy.without_domains", ".policy.without_owners"}
#: Values of each setting that has no list of them.
_VALUES = {
    "advertise": ["10.1.2.3"],
    "egress-gateway": ["true"],
    "egress-proxy": ["http://proxy.example:3128"],
    "egress-proxy-password-file": ["/etc/proxy-password"],
    "failover-grace": ["7s"],
    "gateway": ["127.0.0.1"],
    "gateway-allow": ["1000:web"],
    "gateway-connections": ["100"],
    "gossip-port": ["7000"],
    "join": [encode(Token("0a1b2c3d", bytes(32), (("10.1.2.4", 7942),)))],
    "metrics": ["127.0.0.1:9100"],
    "node-interface": ["127.0.0.1"],
    "node-name": ["one"],
    "outside-address": ["10.9.1.1"],
    "per-user": ["12"],
    "port-range": ["40000-41000"],
    "proxy-protocol": ["10.0.0.0/24"],
    "range": ["10.9.0.0/16"],
    "resolver": ["10.0.0.1", "10.0.0.2:54"],
    "secure": ["false"],
    "serf": ["plain"],
    "serf-join": ["10.0.0.3", "10.0.0.4:7946"],
    "serf-port": ["7001"],
    "share": ["db-*", "web"],
    "socket-group": ["0"],
    "socket-mode": ["0660"],
    "tunnel-mtu": ["1400"],
    "tunnel-range": ["10.200.0.0/16"],
    "workers": ["3"],
}


@pytest.fixture
def versions(appswitch_command: Callable[..., Path], public: Path) -> Versions:
    return Versions(appswitch_command, public)


@pytest.fixture
def start(actor_file: Path, python: str) -> Iterator[Callable[..., Actor]]:
    """Starts actors: `start(switch, "web")`; they end with the test."""
    with ExitStack() as stack:
        yield lambda switch, name=None, **keywords: stack.enter_context(
            closing(start_actor(switch, actor_file.parent, python, name, **keywords))
        )


class Shop:
    """Programs that have open what programs can have open: a server, clients, and one whom policy keeps out."""

    def __init__(self, switch: Switch, start: Callable[..., Actor], name: str = "shop") -> None:
        self._switch, self._start, self.name, self._port = switch, start, name, next(quiet_ports())
        tags = ["group=1"]
        exposed = ["--expose", f"127.0.0.1:{self._port}:80"]
        self.server = start(switch, name, tags=tags, options=exposed)
        self.clients = [start(switch, tags=tags), start(switch, tags=tags, ip=f"fd00::{self._port:x}")]
        self._stranger = start(switch, tags=["group=2"])
        # It waits for the whole test, which on a busy machine takes longer than the default timeout.
        waiting = ["--wait-for", f"late-{name}:80", "--wait-timeout", "600"]
        self._patient = start(switch, tags=tags, options=["--trace", *waiting])
        # Ended by SIGPIPE, as most programs are; Python's ignore it.
        self.server("import signal; signal.signal(signal.SIGPIPE, signal.SIG_DFL)")
        self.server("web = listen(80); last = listen(81); udp = socket(AF_INET, SOCK_DGRAM); udp.bind(('', 700))")
        self.server("held = {}; waiting = in_thread(lambda: read_all(last.accept()[0]))")
        for number, client in enumerate(self.clients):
            client(f"server = gethostbyname('{name}'); sock = call(server, 80)")
            client("udp = socket(AF_INET, SOCK_DGRAM); udp.connect((server, 700)); udp.settimeout(TIMEOUT)")
            self.server(f"held[{number}], _ = take(web)")
        self._outside = socket.create_connection(("127.0.0.1", self._port))
        self.server("guest, _ = take(web)")
        self._patient.begin(f"hear('late-{name}', 80)")
        wait_until(lambda: _call_of(self._patient.pid) == _CONNECT, lambda: "connect() to wait")
        self._ends = self._stories()
        self.go_on()

    def close(self) -> None:
        """End them all."""
        self._outside.close()
        for actor in (self.server, *self.clients, self._stranger, self._patient):
            actor.close()

    def _stories(self) -> list[Any]:
        return [self.server("[*map(story, [*held.values(), guest])]"), *(one("story(sock)") for one in self.clients)]

    def go_on(self) -> None:
        """Use what is open, and open more."""
        server = self.server
        assert self._stories() == self._ends
        self._outside.sendall(b"from outside")
        assert server("guest.recv(100).decode()") == "from outside"
        with socket.create_connection(("127.0.0.1", self._port)) as new:
            new.sendall(b"more")
            assert server("more, _ = take(web); said = more.recv(100).decode(); more.close()") is None
            assert server("said") == "more"
        for number, client in enumerate(self.clients):
            client("sock.sendall(b'over the connection')")
            assert server(f"held[{number}].recv(100).decode()") == "over the connection"
            client("new = socket(AF_INET, SOCK_DGRAM); new.connect((server, 700)); new.settimeout(TIMEOUT)")
            for sock in ("udp", "new"):
                client(f"{sock}.send(b'ask')")
                server("udp.settimeout(TIMEOUT); data, peer = udp.recvfrom(100); udp.sendto(data + b'ed', peer)")
                assert client(f"{sock}.recv(100).decode()") == "asked"
            # All that is trapped: bind, listen, connect, accept, getsockname, getpeername.
            server("fresh = listen(82)")
            assert server("fresh.getsockname()") == ["0.0.0.0", 82]
            client("new = call(server, 82)")
            server("taken, _ = take(fresh)")
            assert server("story(taken)") == client("story(new)")[::-1]
            server("taken.close(); fresh.close()")
        assert self._stranger(f"outcome('{self.name}', 80)") == "EACCES"

    def end_waiting(self) -> None:
        """The accept() and the connect() that have waited all the time return."""
        self.clients[0]("last = call(server, 81); last.sendall(b'at last'); last.close()")
        assert self.server("waiting()") == "at last"
        with closing(self._start(self._switch, f"late-{self.name}", tags=["group=1"])) as late:
            late("greet(listen(80), 'here')")
            assert self._patient.end() == "here"
        wait_until(lambda: "connect(" in self._patient.program.errors(), self._patient.program.errors)

    def identities(self) -> list[tuple[object, ...]]:
        """What others know of the server."""
        keys = ("instance", "vip", "port", "tags", "published", "transport", "balance")
        return [tuple(row[key] for key in keys) for row in self._switch.services(self.name)]


_CONNECT = "42"


def _call_of(pid: int) -> str:
    """The number of the system call that it is in."""
    return Path(f"/proc/{pid}/syscall").read_text().split()[0]


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:2], ids=str)
def test_upgraded_under_load(
    new_switch: Callable[..., Switch],
    versions: Versions,
    start: Callable[..., Actor],
    python: str,
    public: Path,
) -> None:
    switch, fresh = new_switch(env={"APPSWITCH_WORKERS": "2"}), new_switch()
    use(switch, versions.released)
    for each in (switch, fresh):
        each.up("--workers", "2", *cluster_of_one())
    with closing(Loads(switch, python, public, like=fresh)) as loads, closing(Shop(switch, start)) as shop:
        known, before = shop.identities(), roles(switch)
        use(switch, versions.today)
        with loads.at_full_speed():
            switch.control("up", "--upgrade", status=0)
        after = roles(switch)
        assert {role for role in before if before[role] == after[role]} == {"keeper"}
        shop.go_on()
        assert shop.identities() == known
        # There is no live downgrade.
        use(switch, versions.released)
        refused = switch.control("up", "--upgrade")
        assert (refused.returncode, roles(switch)) == (1, after)
        assert "cannot be taken over by version" in refused.stderr
        shop.end_waiting()
        shop.close()
        loads.finish()


def documents(switch: Switch) -> dict[str, set[str]]:
    """The keys of all that is told as JSON."""
    found = {line: keys(switch.cli(*line.split(), "-o", "json")) for line in _LISTINGS}
    assert all(found.values()), f"nothing to see in {found}"
    return found


@pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)
def test_commands_of_one_version_and_a_switch_of_the_other(
    new_switch: Callable[..., Switch], versions: Versions, start: Callable[..., Actor]
) -> None:
    switch = new_switch()
    use(switch, versions.released)
    switch.up(*cluster_of_one())
    with closing(Shop(switch, start)) as first:
        known = documents(switch)
        use(switch, versions.today)
        with closing(Shop(switch, start, "newer")) as second:
            documents(switch)
            assert "already up" in switch.cli("up")
            assert switch.control("down").returncode == 1
            switch.control("up", "--upgrade", status=0)
            for line, found in documents(switch).items():
                assert known[line] - found <= _UNDOCUMENTED_KEYS, line
            use(switch, versions.released)
            documents(switch)
            with closing(Shop(switch, start, "older")) as third:
                for shop in (first, second, third):
                    shop.go_on()
                    shop.end_waiting()
                    # Its clients', and the one from outside, by whatever transport.
                    assert len(switch.cli("inspect", shop.name, "-o", "json")["connections"]) == 3, shop.name
            assert "already up" in switch.cli("up")
            assert switch.control("down").returncode == 1
    wait_until(lambda: switch.cli("ps", "-o", "json") == [], lambda: "the programs to be forgotten")
    switch.control("down", status=0)
    assert not switch.run_dir.exists()


def variable_of(setting: str) -> str:
    return f"APPSWITCH_{setting.upper().replace('-', '_')}"


def test_command_line(versions: Versions, tmp_path: Path) -> None:
    offered = versions.play([], released=True)
    nowhere = {"APPSWITCH_RUN_DIR": str(tmp_path / "run"), "HOME": str(tmp_path)}
    lines = [["--version"], ["--help"], [], ["no-such-command"], ["run", "--", "no-such-program"], ["run", "--", "/"]]
    lines += [line.split() for line in _LISTINGS]
    for name in offered["commands"]:
        lines += [[name, "--help"], [name, "--no-such-option"], [name, "--run-dir"]]
    steps = [{"argv": line, "env": nowhere} for line in lines]
    # Values that are none, by a flag and in the environment; there is no such interface, so that no switch starts.
    for name in set(offered["settings"]) - {"share", "node-interface"}:
        line, variable = ["up", "--node-interface=nope0"], variable_of(name)
        steps += [{"argv": [*line, f"--{name}=?"], "env": nowhere}, {"argv": line, "env": nowhere | {variable: "?"}}]
    old, new = (versions.play(steps, released=released) for released in (True, False))

    for name, command in old["commands"].items():
        now = new["commands"][name]
        for option, was in command.pop("options").items():
            found = now["options"][option]
            assert set(was.pop("choices")) <= set(found.pop("choices")), f"{name} {option}"
            assert found == was, f"{name} {option}"
        assert now["wrong"] == command["wrong"], name
        if command["words"]:  # otherwise subcommands may be added: each line with a word was an error
            assert (now["words"], now["mixed"]) == (True, command["mixed"]), name
    for step, was, found in zip(steps, old["played"], new["played"], strict=True):
        assert found["code"] == was["code"], step


def in_toml(word: str) -> str:
    return word if word.isdecimal() and not word.startswith("0") else json.dumps(word)


def test_settings(versions: Versions, tmp_path: Path) -> None:
    """By flags, in the environment and in the file."""
    offered = versions.play([], released=True)
    options = offered["commands"]["up"]["options"]
    values = {
        name: _VALUES[name] if name in _VALUES else options[f"--{name}"]["choices"][:1] for name in offered["settings"]
    }
    assert [name for name, words in values.items() if not words] == []
    flags = [f"--{name}={word}" for name, words in values.items() if options[f"--{name}"]["value"] for word in words]
    file = tmp_path / "appswitch.toml"
    lines = [
        f"{name} = {json.dumps(words) if options[f'--{name}']['many'] else in_toml(words[0])}"
        for name, words in values.items()
    ]
    file.write_text("\n".join(lines))
    file.chmod(0o600)
    nowhere = {"APPSWITCH_RUN_DIR": str(tmp_path / "run"), "HOME": str(tmp_path)}
    variables = {variable_of(name): ",".join(words) for name, words in values.items()}
    # Such as are no setting's may be empty.
    variables |= dict.fromkeys(set(offered["variables"]) - variables.keys(), "") | nowhere
    show = ["config", "show", "-o", "json"]
    steps = [
        {"argv": [*show, *flags], "env": nowhere},
        {"argv": show, "env": variables},
        {"argv": [*show, "--config", str(file)], "env": nowhere},
    ]
    old, new = (versions.play(steps, released=released)["played"] for released in (True, False))
    for was, found in zip(old, new, strict=True):
        assert (found["code"], found["err"]) == (0, was["err"])  # both warn of a variable that only programs get
        known = {row["name"]: row for row in json.loads(found["out"])}
        given = [row for row in json.loads(was["out"]) if row["from"] != "default"]
        assert [known[row["name"]] for row in given] == given


@pytest.mark.security
def test_the_previous_release_knows_every_option_of_run(versions: Versions) -> None:
    """Its switch would ignore a new one. So `run` must refuse that for it, and this test must then show so."""
    offered = versions.play([], released=True)["commands"]["run"]["options"]
    assert [field.flag for field in FIELDS if field.flag not in offered] == []
