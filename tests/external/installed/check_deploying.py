"""The commands of docs/guides/deploying.md, on three systems with systemd, under load: `make check WHAT=packages`."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from external.installed import systems
from external.installed.machines import ADDRESSES, Machine
from support import modes
from support.hosts import Namespace, bridge_of_ports
from support.program import Program, wait_until
from system.app import customers

EXAMPLE = systems.CHECKOUT / "examples/shop"
PAGE = (systems.CHECKOUT / "docs/guides/deploying.md").read_text()
SECTIONS = dict(section.split("\n", 1) for section in PAGE.split("\n## ")[1:])
SERVICES = (
    "systemd dbus libpam-systemd curl iproute2 nftables wireguard-tools wireguard-go openssh-server openssh-client "
    "nginx postgresql gunicorn python3-flask python3-psycopg2"
)
#: A block of commands with its hosts and its user, and the output that follows it.
_BLOCK = re.compile(r"(?ms)^```sh\n# On ([^\n]+), as (\w+):\n(.*?)^```\n(?:\n```text\n(.*?)^```$)?")
_NEXT_PACKAGE = (
    "dpkg-deb -R /mnt/*.deb /tmp/next; sed -i '/^Version:/s/$/.1/' /tmp/next/DEBIAN/control; "
    "dpkg-deb -Znone -b /tmp/next /root"
)
_UNITS_OF_PARTS = "grep -lsaz ^APPSWITCH_PART= /proc/[0-9]*/environ | sed s/environ/cgroup/ | xargs grep -h ^0::"


def shows(output: str, documented: str) -> bool:
    """Return whether an output has the documented lines. They may lack columns, and have other pids and counts."""

    def words(line: str) -> list[str]:
        return re.sub(r"\b\d{2,}\b", "N", line).split()

    def has(line: str, wanted: str) -> bool:
        remaining = iter(words(line))
        return all(word in remaining for word in words(wanted))

    wanted = [line for line in documented.splitlines() if line != "..."]
    return all(any(has(line, each) for line in output.splitlines()) for each in wanted)


class Operator:
    """Follows the guide. `unread` has the sections with commands that have not run yet."""

    def __init__(self, machines: dict[str, Machine], bridge: Namespace, folder: Path) -> None:
        self.machines = machines
        self._bridge = bridge
        self._folder = folder
        self.wrong_outputs: list[str] = []
        self.unread = [heading for heading, text in SECTIONS.items() if "```sh" in text]

    def follow(self, heading: str) -> None:
        """Run a section's blocks. A documented output is that of the block's first host."""
        assert heading == self.unread.pop(0)
        blocks = _BLOCK.findall(SECTIONS[heading])
        assert len(blocks) == SECTIONS[heading].count("```sh")
        for hosts, user, script, documented in blocks:
            enter = "[ ! -e /srv/shop/current ] || cd /srv/shop/current; " if user == "shop" else ""
            status = None if "reboot" in script else int("# fails" in script)
            outputs = [self.machines[name].run(enter + script, user, status) for name in re.findall(r"\b\w\b", hosts)]
            print(f"--- {hosts}\n{script}", *outputs, sep="\n")
            if not shows(outputs[0], documented):
                self.wrong_outputs.append(documented)

    def parts(self, host: str) -> dict[tuple[str, str], dict]:
        rows = json.loads(self.machines[host].run("cd current; appswitch app ps --all-hosts -o json", "shop"))
        return {(row["host"], row["part"].partition(".")[0]): row for row in rows if row["state"] != "stopped"}

    def await_placement(self, **placement: str) -> None:
        """Wait until each host runs exactly these parts, all in its unit, and sees those of the others."""
        wanted = {(host, part) for host, parts in placement.items() for part in parts.split()}

        def is_placed(host: str) -> bool:
            states = {key: row["state"] for key, row in self.parts(host).items()}
            return states.keys() == wanted and set(states.values()) <= {"ready", "done"}

        for name, machine in self.machines.items():
            machine.system.until("cat /proc/[0-9]*/comm 2>&- | grep -cx appswitch-app", "1")
            wait_until(lambda name=name: is_placed(name), lambda name=name: f"{wanted}, not {self.parts(name)}")
            assert set(machine.system(_UNITS_OF_PARTS).split()) == {"0::/system.slice/shop.service"}

    def order(self, host: str) -> tuple[int, int]:
        """Return the number of a new order, and the release that has taken it."""
        answer = self._bridge.do("curl", "-sS", "-X", "POST", f"http://{ADDRESSES[host]}:8080/orders")
        number, release = map(int, re.findall(r"\d+", answer))
        return number, release

    @contextmanager
    def losing_no_request(self) -> Iterator[None]:
        """Send requests from outside to `a` and `b` during the block."""
        with ExitStack() as stack:
            clients = {}
            for name in "ab":
                argv = [*self._bridge.enter(), sys.executable, str(customers.PROGRAM), ADDRESSES[name], "8080", "shop"]
                label = f"{name}-{len(self.unread)}"
                clients[name] = Program(argv, directory=self._folder, label=label, person=modes.MYSELF, env={})
                stack.callback(clients[name].stop)
                clients[name].wait_output("kept ")
            yield
            assert [client.terminate() for client in clients.values()] == [0, 0]
        requests = [each for name, client in clients.items() for each in customers.requests_in(client.output(), name)]
        print(f"{len(requests)} requests")
        assert [each for each in requests if each.release is None] == []


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """The hosts have the package, and are a secure cluster."""
    root = systems.provisioned("bookworm", "shop", SERVICES)
    with ExitStack() as stack:
        bridge = stack.enter_context(closing(bridge_of_ports()))
        bridge.ip("addr add 10.77.0.100/24 dev lab0")
        bridge.ip("link set lab0 address 02:00:00:00:00:01")  # otherwise it changes with the bridge's ports
        stack.callback(subprocess.run, ["rm", "-rf", *(tmp_path / name for name in ADDRESSES)], check=True)
        machines = {name: Machine(name, root, tmp_path / name, bridge) for name in ADDRESSES}
        for machine in machines.values():
            stack.callback(machine.power_off)
            machine.boot()
            machine.run(f"dpkg -i /mnt/*.deb; {_NEXT_PACKAGE}; systemctl enable --now appswitch")
        machines["a"].run("appswitch up --node-interface eth0 --secure --node-name a")
        for name in "bc":
            token = machines["a"].run(f"appswitch token --ttl 1h --host {name} 2>/dev/null")
            machines[name].run(f"appswitch up --join {token} --node-name {name}")
        yield Operator(machines, bridge, tmp_path)
        for machine in (each for each in machines.values() if each.is_on):
            print(machine.system("journalctl -n 60 -u shop -u appswitch", None))  # pytest shows it after a failure


def copy_release_and_keys(machines: dict[str, Machine]) -> None:
    """Do what the guide leaves to its reader."""
    machines["c"].run(
        "ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; ssh-keyscan -T 60 b >.ssh/known_hosts", "shop"
    )
    key = machines["c"].system("cat /srv/shop/.ssh/id_ed25519.pub")
    machines["b"].system.write("/srv/shop/.ssh/authorized_keys", key)
    for machine in machines.values():
        for path in filter(Path.is_file, EXAMPLE.iterdir()):
            machine.system.write(f"/srv/shop/releases/1/{path.name}", path.read_text())
        machine.run("chown -R shop: /srv/shop")


def test_the_guide_shows_the_files_of_the_example() -> None:
    assert (EXAMPLE / "app.toml").read_text().partition("\n\n")[2] in PAGE
    assert (EXAMPLE / "shop.service").read_text() in PAGE


def test_the_guide_takes_the_shop_to_production(operator: Operator) -> None:
    machines = operator.machines
    operator.follow("Prepare the hosts")
    copy_release_and_keys(machines)
    for heading in ("Describe the application", "Place the parts", "Start it at boot"):
        operator.follow(heading)
    operator.await_placement(a="api web", b="api web", c="db migrate")

    database = operator.parts("c")["c", "db"]["pid"]
    with operator.losing_no_request():
        operator.follow("Deploy a release")
        machines["c"].run("cd current; appswitch app run -- psql -c 'SELECT note FROM orders'", "shop")
        operator.follow("Go back from a bad release")
        operator.follow("Move a stateless part")
    assert operator.parts("c")["c", "db"]["pid"] == database
    number, release = operator.order("b")
    assert release == 2

    operator.follow("Move a stateful part")
    placement = {"a": "api web", "b": "db migrate web", "c": "api"}
    operator.await_placement(**placement)
    assert operator.order("a") == (number + 1, 2)

    with operator.losing_no_request():
        operator.follow("Reboot a host")
        machines["c"].await_shutdown()
        machines["c"].boot()
        operator.await_placement(**placement)
        operator.follow("Upgrade AppSwitch")
        assert "draining" in machines["a"].run("cd current; appswitch app restart api", "shop")
    assert operator.unread == []

    # The database's host keeps it while it is off, and the whole cluster returns after a power cut.
    number, _ = operator.order("a")
    machines["b"].run("systemctl reboot", status=None)
    machines["b"].await_shutdown()
    assert "b had it when" in machines["c"].run("cd current; appswitch app up -d --only db", "shop", status=1)
    for name in "ac":
        machines[name].power_off()
    for name in "cab":
        machines[name].boot()
    operator.await_placement(**placement)
    assert operator.order("b") == (number + 1, 2)
    assert operator.wrong_outputs == []
