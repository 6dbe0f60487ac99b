"""Completion: what is offered, and what a Tab does in each real shell."""

import os
import pty
import select
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.cli.commands.completion import complete
from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import help
from appswitch.cli.parsing.options import all_options
from support import modes
from support.command import installed_command
from support.needs import need
from support.program import wait_until
from support.switch import PATH, Switch


@pytest.fixture(scope="module")
def live(appswitch_command: Callable[[modes.Person], Path]) -> Iterator[Switch]:
    switch = Switch(modes.possible()[0], appswitch_command)
    try:
        switch.up()
        switch.run(["sh", "-c", "echo ready; exec sleep 600"], name="webshop", tags=["tier=front"]).wait_output("ready")
        yield switch
    finally:
        switch.close()


def offered(line: str) -> list[str]:
    kind, *lines = complete(line.split(" "))
    return [line.partition("\t")[0] for line in lines] if kind == "words" else [f"<{kind}>"]


def test_every_command_and_option_is_offered() -> None:
    assert offered("") == offered("help ") == list(COMMANDS)
    for command in help.topics(COMMANDS):
        expected = [option.name for option in all_options(command.options)]
        assert offered(f"{command.name} -") == expected
        if command.subcommands:
            assert offered(f"{command.name} ") == list(command.subcommands)


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("ps -o j", "json"),
        ("run --switch=", "--switch=system --switch=own"),
        ("run --name a --na", ""),
        ("run --trace ", "<programs>"),
        ("run --name a -- ", "<programs>"),
        ("run curl --na", "<files>"),
        ("run --wait-for ", "webshop"),
        ("run --tag ", "tier=front"),
        ("inspect ", "webshop"),
        ("inspect --run-dir /nonexistent ", ""),
        ("tag webshop a=b ", "tier=front"),
        ("key ", "list add use remove"),
        ("key use ", ""),
        ("config ", "show"),
        ("container install d", "docker"),
        ("policy apply ", "<files>"),
        ("policy test ", "webshop"),
        ("policy history ", "--output --run-dir --switch --help"),
        ("policy sug", "suggest"),
        ("policy suggest --allow-list ", "webshop"),
        ("policy suggest --si", "--since"),
        ("app --as a logs --f", "--follow --file"),
        ("app run ", "<programs>"),
        ("app export ", "systemd"),
        ("app nonsense ", ""),
        ("nonsense ", ""),
    ],
)
def test_what_is_offered(live: Switch, monkeypatch: pytest.MonkeyPatch, line: str, wanted: str) -> None:
    monkeypatch.setenv("APPSWITCH_RUN_DIR", str(live.run_dir))
    assert offered(line) == wanted.split()


SHELLS = {
    "bash": ("--norc", "source <(appswitch completion bash)"),
    "zsh": ("-f", "bindkey -e; autoload compinit; compinit -uD; source <(appswitch completion zsh)"),
    "fish": ("--no-config", "appswitch completion fish | source"),
}


@pytest.mark.extended
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_in_a_shell(live: Switch, tmp_path: Path, shell: str) -> None:
    flag, set_up = SHELLS[shell]
    environment = live.environment() | {"PATH": f"{installed_command().parent}:{PATH}", "TERM": "dumb"}
    (tmp_path / "some-file").touch()
    result, screen = tmp_path / "result", bytearray()
    ours, theirs = pty.openpty()

    def is_done() -> bool:
        while select.select([ours], [], [], 0)[0]:
            screen.extend(os.read(ours, 4096))
        return result.exists() and result.read_text().endswith("\n")

    terminal = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    with subprocess.Popen(["setsid", "-c", need(shell), flag], cwd=tmp_path, env=environment, **terminal) as process:
        try:
            line = "appswitch ru\t --wait-for w\t --tag tier=\t --transport=u\t -- sha256s\t some-\t"
            os.write(ours, f"{set_up}\n{line} >result\x01echo \n".encode())
            wait_until(is_done, lambda: f"the line's end: {screen!r}")
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)
    wanted = "appswitch run --wait-for webshop --tag tier=front --transport=unix -- sha256sum some-file\n"
    assert result.read_text() == wanted, screen
