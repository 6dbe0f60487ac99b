"""The previous release of AppSwitch beside today's: the commands of both."""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import appswitch

from . import needs
from .modes import MYSELF, Person
from .program import DEADLINE
from .switch import PATH, Switch
from .upgrading import install

Command = Callable[[Person], Path]

_LAUNCHER = """#!{interpreter}
import sys
sys.path.insert(0, {source!r})
from appswitch.cli.main import main
sys.exit(main())
"""

#: What makes the previous release look like a still older one, by the file to which it is appended.
_OLDER = {
    "__init__.py": '__version__ = "0.8.0"',
    "formats.py": "STATE = 11",
    "features/apps/runner/clients.py": (
        "_send_status = CommandConnection.send_status\n"
        "CommandConnection.send_status = lambda self, status: _send_status(\n"
        "    self, {key: status[key] for key in status.keys() - {'dialers', 'variables', 'roots_run_dir', 'docker'}}\n"
        ")"
    ),
    "model/capabilities.py": "CURRENT = tuple(name for name in CURRENT if name != NO_UNIX_TRANSPORT)",
}


class Versions:
    """Where a person finds the command of either version; each runs by the same interpreter.

    With `too_old`, the released one poses as its own predecessor, which today's code must refuse.
    """

    def __init__(self, today: Command, public: Path, *, too_old: bool = False) -> None:
        self.today = today
        self._place = public / ("too-old" if too_old else "released")
        if not (self._place / "src").exists():
            needs.released(self._place)
            for name, line in _OLDER.items() if too_old else ():
                with (self._place / "src/appswitch" / name).open("a") as file:
                    file.write(f"\n{line}\n")

    def released(self, person: Person) -> Path:
        command = self._place / str(person.uid) / "appswitch"
        if not command.exists():
            command.parent.mkdir()
            python = self.today(person).with_name("python")
            launcher = self._place / "appswitch-launcher"
            interpreter = f"{launcher} {python}" if launcher.exists() else f"{python} -P"
            command.write_text(_LAUNCHER.format(interpreter=interpreter, source=str(self._place / "src")))
            command.chmod(0o755)
        return command

    def build_hooks(self) -> None:
        """Compile the released version's BPF programs, for its kernel generator."""
        needs.need("clang")
        needs.extract(self._place, "native/bpf", "tools/build_bpf.py")
        environment = {"PATH": PATH, "PYTHONPATH": str(self._place / "src")}
        subprocess.run([sys.executable, self._place / "tools/build_bpf.py"], env=environment, check=True)

    def build_native(self) -> None:
        """Compile the released version's core and launcher. Call this before `released`."""
        needs.need("gcc")
        for part, *words in (("core",), ("launcher", self._place / "appswitch-launcher")):
            tool = f"tools/build_{part}.py"
            needs.extract(self._place, "native", tool)
            environment = {"PATH": PATH, "PYTHONPATH": str(self._place / "src")}
            subprocess.run([sys.executable, self._place / tool, *words], env=environment, check=True)

    def replace_files(self, version: str) -> None:
        """Install today's files over the released ones, as pip does, and call them `version`."""
        shutil.rmtree(self._place / "src" / "appswitch")
        install(self._place / "src", version)

    def play(self, steps: Sequence[dict[str, Any]], *, released: bool) -> dict[str, Any]:
        """What a version offers, and how it answers command lines (src/play.py)."""
        source = self._place / "src" if released else Path(appswitch.__file__).parents[1]
        script = Path(__file__).with_name("src") / "play.py"
        python = self.today(MYSELF).with_name("python")
        done = subprocess.run(
            [python, "-P", script, source],
            input=json.dumps(steps),
            stdout=subprocess.PIPE,
            text=True,
            check=True,
            timeout=DEADLINE,
            env={"PATH": PATH, "LANG": "C.UTF-8"},
            cwd="/",
        )
        found: dict[str, Any] = json.loads(done.stdout)
        return found


def use(switch: Switch, command: Command) -> None:
    """From now on this switch is started, asked and given programs by this command."""
    switch._command = command


def keys(document: Any, above: str = "") -> set[str]:
    """The paths of all keys in a JSON document; rows of a list are one."""
    if isinstance(document, list):
        return {path for item in document for path in keys(item, f"{above}[]")}
    if not isinstance(document, dict):
        return set()
    here = {f"{above}.{key}" for key in document}
    return here.union(*(keys(value, f"{above}.{key}") for key, value in document.items()))
