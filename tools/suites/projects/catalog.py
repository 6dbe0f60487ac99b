"""Describes each project's suite: which of its tests are used, and the program that runs them."""

import json
import re
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from .commands import Command

CACHE = Path(__file__).resolve().parents[3] / "build" / "suites"

_HERE = Path(__file__).parent


class Suite(ABC):
    """The network tests of one project. `wanted` and `left_out` are regular expressions for their names."""

    name: str
    title: str
    wanted = ""
    left_out: str
    """Mainly the tests that address other hosts, look up outside names, or use multicast."""
    limit = 45
    """The seconds after which a test counts as hung."""

    @property
    def folder(self) -> Path:
        return CACHE / self.name

    def install(self) -> None:
        """Fetch and build the tests, unless the cache has them from the same install.sh."""
        script, stamp = _HERE / "install.sh", self.folder / "installed-by"
        if stamp.exists() and stamp.read_text() == script.read_text():
            return
        print(f"Installing the tests of {self.name} into {self.folder}", flush=True)
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        subprocess.run([script, self.name, self.folder, sys.executable], check=True)
        stamp.write_text(script.read_text())

    def heading(self) -> str:
        """Return the name of the suite's row in the table."""
        return self.title.format((self.folder / "version").read_text().strip())

    def tests(self) -> list[str]:
        names = dict.fromkeys((self.folder / "names").read_text().split())
        return [name for name in names if re.search(self.wanted, name) and not re.search(self.left_out, name)]

    @abstractmethod
    def program(self, tests: Sequence[str], results: Path) -> list[str]:
        """Return the command that runs these tests, and appends their outcomes to `results` as runner.py does."""


class CommandSuite(Suite):
    """A suite in which each test is a process, and `at_once` of them may run together."""

    at_once: int

    def program(self, tests: Sequence[str], results: Path) -> list[str]:
        plan = results.with_suffix(".plan")
        plan.write_text(json.dumps([self.command(test, index) for index, test in enumerate(tests)]))
        return [sys.executable, "-I", *map(str, (_HERE / "commands.py", plan, results, self.limit, self.at_once))]

    @abstractmethod
    def command(self, test: str, index: int) -> Command:
        """Return the command of one test. `index` is unique among the tests that run together."""


class Libuv(CommandSuite):
    name = "libuv"
    title = "libuv {}: TCP, UDP, poll, IPC"
    wanted = r"tcp|udp|^(poll|ipc|connect|shutdown|socket)|_(accept|listen)$|emfile|(read|writ)able|callback_stack"
    left_out = r"multicast|^tcp_(close_while_connecting|connect_timeout|connect6_link_local)|^udp_(connect|send_hang)"
    left_out += r"|pipe|^(spawn|fs)_"
    at_once = 1  # All tests use the same ports.

    def command(self, test: str, index: int) -> Command:
        environment = {"UV_RUN_AS_ROOT": "1", "UV_TEST_TIMEOUT_MULTIPLIER": "4"}
        return Command(test, [str(self.folder / "build" / "uv_run_tests_a"), test], environment)


class Node(CommandSuite):
    name = "node"
    title = "Node {}: net, http"
    left_out = (
        r"-(dns-error|net-autoselectfamily|net-better-error-messages-port-hostname|net-connect-after-destroy"
        r"|net-connect-immediate-finish|net-socket-connect-without-cb"
        r"|http-client-req-error-dont-double-fire|http-correct-hostname)\.js"
    )
    at_once = 4

    def command(self, test: str, index: int) -> Command:
        file = self.folder / "test" / test
        # Without its flags, a test would start Node a second time.
        flags = re.search(r"^// Flags:(.*)", file.read_text(errors="replace"), re.MULTILINE)
        environment = {"NODE_TEST_DIR": ".", "NODE_COMMON_PORT": str(12000 + 10 * index)}
        return Command(test, ["/usr/bin/node", *(flags[1].split() if flags else ()), str(file)], environment)


class Twisted(Suite):
    name = "twisted"
    title = "Twisted {}: TCP, UDP, with epoll"
    left_out = r"Multicast|_(?!EPoll)[A-Za-z0-9]+ReactorTests\."
    limit = 15

    def program(self, tests: Sequence[str], results: Path) -> list[str]:
        modules = ",".join(dict.fromkeys(test.rsplit(".", 2)[0] for test in tests))
        words = (self.folder / "bin" / "python", _HERE.parent / "runner.py", modules, results, self.limit)
        return [*map(str, words), *(f"only={test}" for test in tests)]


SUITES = {suite.name: suite for suite in (Libuv(), Node(), Twisted())}
