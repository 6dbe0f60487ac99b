"""An interactive bash in a real pseudo-terminal, at which a test types as the user."""

import contextlib
import os
import pty
import re
import select
import shlex
import termios
from pathlib import Path

from support.modes import ORDINARY
from support.program import DEADLINE, wait_until
from system.sandbox.laptop import WAYS, Laptop

PROMPT = "prompt> "


class Shell:
    """`text` has all that the terminal has shown."""

    def __init__(self, laptop: Laptop) -> None:
        self._laptop = laptop
        self.master, self.slave = pty.openpty()
        ORDINARY.give(Path(os.ttyname(self.slave)))
        self.resize(24, 200)
        self.text = ""
        self._position = 0
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), self.slave)
        argv = ["setsid", "--ctty", "bash", "--norc", "--noediting", "-i"]
        env = laptop.env | {"PS1": PROMPT, "TERM": "xterm"}
        self.bash = laptop.switch.start(argv, "bash", ORDINARY, env, cwd=laptop.project, process_group=None, **streams)
        self.expect(PROMPT)

    def sandbox(self, *options: str, way: str = "launcher") -> str:
        """Return the words that precede a command in a sandbox."""
        way_options, way_env = WAYS[way]
        command = self._laptop.switch.command_line([], options=["--sandbox", *way_options, *options])
        return shlex.join(["env", *(f"{name}={value}" for name, value in way_env.items()), *command])

    def type(self, keys: str, answer: str = "") -> str:
        """Type, and return what `expect` does."""
        os.write(self.master, keys.encode())
        return self.expect(answer)

    def expect(self, pattern: str) -> str:
        """Wait for new text that matches, and return the pattern's last group."""
        while not (match := re.compile(pattern).search(self.text, self._position)):
            assert select.select([self.master], [], [], DEADLINE)[0], f"no {pattern!r} after {self.text[-1500:]!r}"
            self.text += os.read(self.master, 1 << 16).decode(errors="replace")
        self._position = match.end()
        return match[match.lastindex or 0]

    def exit_code(self) -> int:
        """Wait for the prompt, and return the last command's exit code."""
        self.expect(PROMPT)
        return int(self.type("echo code=$?\n", rf"code=(\d+)\s+{PROMPT}"))

    def resize(self, rows: int, columns: int) -> None:
        termios.tcsetwinsize(self.master, (rows, columns))

    def job(self) -> int:
        """Return the pid of the shell's first child."""
        children = Path(f"/proc/{self.bash.pid}/task/{self.bash.pid}/children")
        return int(wait_until(children.read_text, lambda: self.text).split()[0])

    def close(self) -> None:
        os.close(self.master)  # the hangup ends the shell and its jobs
        os.close(self.slave)
        with contextlib.suppress(AssertionError):
            self.bash.wait(10)
        self.bash.stop()
