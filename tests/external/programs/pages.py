"""Runs every command of a page's marked blocks, in order, in one shell, as if pasted.

A line whose comment is "fails" must fail, and every other must succeed. With "prints TEXT", its output must have TEXT.
A block after `<!-- file: NAME -->` is saved in the shell's folder.
"""

import os
import re
import select
import shlex
import socket
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from support.modes import MYSELF, Person, possible
from support.needs import need
from support.ports import quiet_ports
from support.program import DEADLINE
from support.switch import PATH, Switch

ROOT = Path(__file__).parents[3]

_BLOCK = re.compile(r"^<!-- (?:tested|file: (\S+)) -->\n```\w+\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_GIT_USER = {f"GIT_{role}_{key}": "reader" for role in ("AUTHOR", "COMMITTER") for key in ("NAME", "EMAIL")}

#: The readers own their switch, and their first command starts it.
as_readers = pytest.mark.parametrize(
    "mode", [mode for mode in possible() if mode.switch_owner == mode.program_owner], ids=str, indirect=True
)


def commands(page: str) -> Iterator[str]:
    """Yield the commands of all marked blocks."""
    for file, block in _BLOCK.findall(page):
        if file:
            yield f"printf '%s\\n' {shlex.join(block.splitlines())} > {file}"
        else:
            yield from filter(None, block.splitlines())


def is_as_documented(line: str, status: int, output: str) -> bool:
    """Return whether a command's exit status and output agree with its comment."""
    comment = line.partition("#")[2].strip()
    if comment.startswith("prints ") and comment.removeprefix("prints ") not in output:
        return False
    return (status != 0) == (comment == "fails")


class Shell:
    """A shell that takes one line at a time and tells its exit status, each through a pipe of its own.

    Its standard input is empty: commands that read it would eat the lines that follow.
    """

    _LOOP = 'while IFS= read -r line <&"$LINES_FD"; do eval "$line"; echo $? >&"$STATUS_FD"; done'

    def __init__(self, switch: Switch, env: dict[str, str], root_prefix: Sequence[str] = ()) -> None:
        """Start it as the programs' owner, or by a command of root that changes the user itself."""
        lines_read, lines_write = os.pipe()
        status_read, status_write = os.pipe()
        self.program = switch.start(
            [*root_prefix, "bash", "-c", self._LOOP],
            "shell",
            MYSELF if root_prefix else switch.mode.program_owner,
            env=env | {"LINES_FD": str(lines_read), "STATUS_FD": str(status_write)},
            pass_fds=(lines_read, status_write),
        )
        os.close(lines_read)
        os.close(status_write)
        self._lines = os.fdopen(lines_write, "w")
        self._status = os.fdopen(status_read)

    def run(self, line: str) -> int:
        """The exit status of a line."""
        print(line, file=self._lines, flush=True)
        ready, _, _ = select.select([self._status], [], [], DEADLINE)
        status = self._status.readline() if ready else ""
        assert status, f"no end of {line!r}: {self.program}"
        return int(status)

    def close(self) -> None:
        self._lines.close()
        assert self.program.wait() == 0
        self._status.close()


@pytest.fixture
def follow(
    new_switch: Callable[..., Switch], appswitch_command: Callable[[Person], Path]
) -> Iterator[Callable[[list[str]], list[str]]]:
    """Return a function that runs commands, and returns the standard output of each.

    The last command must stop the switch. Port 8000 becomes a free one.
    """
    need("curl")
    switch = new_switch()
    if not switch.virtual:
        pytest.skip("these pages are about AppSwitch itself")
    port = str(next(quiet_ports()))

    def run_all(lines: list[str]) -> list[str]:
        path = f"{appswitch_command(switch.mode.program_owner).parent}:{PATH}"
        address = f"127.0.0.1:{resolver.getsockname()[1]}"
        shell = Shell(switch, {"PATH": path, "APPSWITCH_RESOLVER": address} | _GIT_USER)
        outputs = []
        for line in (each.replace("8000", port) for each in lines):
            start = len(shell.program.output())
            status = shell.run(line)
            output = shell.program.output()[start:]
            assert is_as_documented(line, status, output), f"exit status {status} of {line!r}: {shell.program}"
            outputs.append(output)
        shell.close()
        assert not switch.run_dir.exists()
        assert not select.select([resolver], [], [], 0)[0], "a DNS query has left the switch"
        return outputs

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as resolver:
        resolver.bind(("127.0.0.1", 0))
        yield run_all


def _readme(with_git: bool) -> list[str]:
    """Return the commands of the README's sections that need git, or those of the others."""
    sections = (ROOT / "README.md").read_text().split("\n## ")
    found = [line for section in sections if ("git worktree add" in section) == with_git for line in commands(section)]
    assert found
    return found


def readme_without_git() -> list[str]:
    return [*_readme(with_git=False), "wait; appswitch down"]


def readme_worktrees() -> list[str]:
    """Return the commands of the README's two worktrees, with a project to run them in.

    Scripts take the place of npm and of the browser, which saves the page that it gets through its proxy.
    """
    need("git")
    scripts = {
        "npm": "[ $1 = ci ] && exec cp .env installed; basename $PWD >index.html; exec python3 -m http.server 8000",
        "chromium": 'for url; do :; done; curl -sSf -x "socks5h://127.0.0.1:${2##*:}" "$url" >>"$HOME/pages"',
    }
    project = [
        'mkdir -p "$HOME/scripts" && PATH="$HOME/scripts:$PATH"',
        *(f"printf '#!/bin/sh\\n%s\\n' {shlex.quote(line)} >~/scripts/{name}" for name, line in scripts.items()),
        "chmod +x ~/scripts/* && mkdir notes && cd notes && git init -q && git commit -qm Start --allow-empty",
        "echo A=1 >.env && echo .env >.gitignore",
    ]
    both_copies = (
        "grep -x A=1 installed && curl -sSf http://notes.localhost:8000/ http://fix-notes.localhost:8000/ && "
        "until grep -qx notes ~/pages && grep -qx fix ~/pages; do sleep 0.1; done"
    )
    clean_up = "appswitch app down && cd ../notes && appswitch app down && appswitch down"
    return [*project, *_readme(with_git=True), both_copies, clean_up]
