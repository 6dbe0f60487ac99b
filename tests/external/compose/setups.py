"""Reads setups/*.toml. Each table there is one setup:

p, q     the Compose files of the projects p and q, where `*box` is the test image
steps    a transcript: "$ COMMAND" (see steps.sh and bin/), then its output. Only one runtime prints a line that begins
         with "runc: " or "appswitch: ".
differs  why there are such lines
undo     a command that restores the machine
"""

import re
import tomllib
from pathlib import Path
from typing import NamedTuple

RUNTIMES = ("runc", "appswitch")
IMAGE = "localhost/tools:1"
_HEAD = f"x-box: &box {{image: {IMAGE}, pull_policy: never, volumes: ['/usr:/usr:ro']}}\n"


class Setup(NamedTuple):
    steps: str
    p: str
    q: str = ""
    differs: str = ""
    undo: str = "true"

    def files(self) -> dict[str, str]:
        return {"p.yaml": _HEAD + self.p, "q.yaml": _HEAD + (self.q or self.p)}

    def commands(self) -> list[str]:
        return re.findall(r"^\$ (.*)", self.steps, re.MULTILINE)

    def expected(self, runtime: str) -> list[str]:
        others = tuple(f"{other}: " for other in RUNTIMES if other != runtime)
        return [line.removeprefix(f"{runtime}: ") for line in self.steps.splitlines() if not line.startswith(others)]


def read() -> dict[str, Setup]:
    paths = sorted((Path(__file__).parent / "setups").glob("*.toml"))
    return {
        f"{path.stem}.{name}": Setup(**table)
        for path in paths
        for name, table in tomllib.loads(path.read_text()).items()
    }
