"""The manual's table of combinations says what `run` and a container's labels accept."""

import re
from contextlib import closing

import pytest

from appswitch.cli.commands.run import COMMAND
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.options import decide
from appswitch.model.identity import Refusal
from appswitch.model.sandbox import request as sandbox_request
from support import manual, modes, needs
from support.hosts import Hosts
from system.kernel.using import need_hooks

pytestmark = [pytest.mark.extended, pytest.mark.same_without_core]

COLUMNS = ["--generator=seccomp", "--generator=ptrace", "--generator=kernel", "--sandbox"]
#: The table's columns stand for the first, and the others name users or files.
LEFT_OUT = {"--generator", "--name", "--user", "--run-dir", "--profile", "--egress-proxy-password-file"}
LEFT_OUT |= {option.name for option in sandbox_request.OPTIONS}
VALUES = {"--ip": "100.64.9.9", "--hostname": "own", "--tag": "a=b", "--wait-for": "db", "--link": "a=b"}
VALUES |= {"--host-port": "80", "--open": "8000", "--expose": "8001:80", "--at": "gateways", "--health": "tcp"}
VALUES |= {"--egress-allow": "a.test", "--egress-proxy": "http://192.0.2.1:3128", "--trace": "/dev/null"}
#: By the start of an option's name, another without which it means nothing.
COMPANIONS = {"--health-": "--health=tcp", "--at": "--expose=8001:80", "--wait-": "--wait-for=db"}


def documented():
    """Return the cells of each row, by each of its options."""
    lines = manual.section("reference/generators.md", "Which options combine").splitlines()
    rows = [line.split("|")[1:-1] for line in lines if line.startswith("| `")]
    return {
        option: [cell.strip() == "yes" for cell in cells]
        for options, *cells in rows
        for option in re.findall("`(.*?)`", options)
    }


def is_label_accepted(words):
    pairs = (word.removeprefix("--").replace("tag=a=", "tag.a=").partition("=") for word in words)
    try:
        decide(Facts("unnamed", {f"appswitch.{key}": value or "true" for key, _, value in pairs}))
    except Refusal:
        return False
    return True


def test_the_table_has_exactly_the_options_that_something_refuses(appswitch_command):
    need_hooks()
    needs.sandboxes()
    refused = {}
    with closing(Hosts(1, appswitch_command, mode=modes.MODES[2])) as hosts:
        hosts.up()
        [host] = hosts
        user = f"--user={modes.ORDINARY.uid}:{modes.ORDINARY.gid}"

        def is_accepted(*words):
            done = host.check(["true"], options=[user, "--name=tried", *dict.fromkeys(words)], user=modes.MYSELF)
            assert done.returncode in (0, 125), done
            return done.returncode == 0

        for option in (each for each in COMMAND.options if each.name not in LEFT_OUT):
            more = [word for start, word in COMPANIONS.items() if option.name.startswith(start)]
            for value in option.choices or [VALUES.get(option.name, "2" if option.metavar else "")]:
                words = [f"{option.name}={value}" if value else option.name, *more]
                cells = [*(is_accepted(column, *words) for column in COLUMNS), is_label_accepted(words)]
                if not all(cells):
                    refused[f"{option.name} {value}" if option.choices else option.name] = cells
    assert refused == documented()
