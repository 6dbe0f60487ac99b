"""The cluster commands of docs/guides/apps.md work as typed, for a user who has tried the README's first example."""

import json
import re
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from external.programs.pages import ROOT, commands
from support.hosts import Hosts
from support.manual import section
from support.modes import MODES, MYSELF, ORDINARY
from support.needs import need
from support.program import DEADLINE, wait_until
from support.switch import PATH

pytestmark = [
    pytest.mark.slow,
    pytest.mark.starts_first,
    pytest.mark.skipif(MYSELF.uid != 0, reason="hosts and users need root"),
]

README = (ROOT / "README.md").read_text()
SECTION = section("guides/apps.md", "Run it on several hosts")
BLOCKS = dict(re.findall(r"^```(\w+)\n(.*?)^```$", SECTION, re.MULTILINE | re.DOTALL))
FIRST_EXAMPLE = list(commands(README.partition("\n## ")[0]))
SETUP = Path(__file__).with_name("src") / "new_machine.sh"


class Machine:
    """A host with its own /etc, /run and users. Each command of the user `reader` runs in a new login."""

    def __init__(self, host, command):
        self._namespace = host.namespace
        isolated = [need("unshare"), "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child"]
        script = ["sh", SETUP, f"h{host.number}", str(ORDINARY.uid), command, BLOCKS["toml"]]
        self._init = subprocess.Popen(
            [*host.namespace.enter(), *isolated, *script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self._init.stdout.readline() == b"ready\n"

    def type(self, line):
        """Run a line, as root if it begins with sudo, and return its output. It must succeed."""
        spaces = f"/proc/{self._init.pid}/ns"
        enter = ["nsenter", f"--mount={spaces}/mnt", f"--uts={spaces}/uts", f"--pid={spaces}/pid_for_children"]
        variables = [f"PATH=/run/bin:{PATH}:/usr/sbin", "USER=reader"]
        if line.startswith("sudo "):
            login = []
        else:
            login = [need("setpriv"), "--reuid=reader", "--regid=reader", "--init-groups"]
            variables += ["HOME=/run/home", "XDG_RUNTIME_DIR=/run/user"]
        shell = ["env", "-i", "-C", "/run/home/shop", *variables, "bash", "-c", line.removeprefix("sudo ")]
        argv = [*self._namespace.enter(), *enter, *login, *shell]
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=3 * DEADLINE)
        assert done.returncode == 0, (line, done.stdout, done.stderr)
        return done

    def close(self):
        self._init.communicate()


@pytest.fixture
def machines(appswitch_command):
    for program in ("wireguard-go", "curl", "redis-server"):
        need(program)
    with closing(Hosts(3, appswitch_command, mode=MODES[0])) as lab, ExitStack() as stack:
        yield [stack.enter_context(closing(Machine(host, appswitch_command(ORDINARY)))) for host in lab]


def test_the_cluster_commands_put_the_parts_into_the_cluster(machines):
    first, *others = machines
    first.type("\n".join(["set -e", *FIRST_EXAMPLE]))
    places = {
        "on the first host": [first],
        "prints TOKEN": [first],
        "on each other host": others,
        "on each host; then log in again": machines,
        "wherever your own switch still runs": [first],
    }
    *preparation, start = filter(None, BLOCKS["sh"].splitlines())
    token = "TOKEN"
    for line in preparation:
        command, _, comment = (text.strip() for text in line.partition("#"))
        for machine in places[comment]:
            output = machine.type(command.replace("TOKEN", token)).stdout
            token = output.strip() if comment == "prints TOKEN" else token

    command, _, comment = start.partition("#")
    variants = [command.replace("--only db", option) for option in re.findall(r"`(.*?)`", comment)]
    for machine, line in zip(machines, [command, *variants], strict=True):
        assert "own switch" not in machine.type(line).stderr

    def placement():
        rows = json.loads(first.type("appswitch app ps --all-hosts -o json").stdout)
        return {(row["part"], row["host"].partition("-")[0]) for row in rows if row["state"] == "ready"}

    wait_until(lambda: placement() == {("db", "h1"), ("api", "h2"), ("web", "h3")}, placement)
    assert machines[2].type("curl -sS http://shop.localhost:8000/").stdout == "web api +PONG"
