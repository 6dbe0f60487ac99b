"""What the runtime knows of a container that it has created."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from appswitch.container.command_line import CommandLine


class State(NamedTuple):
    bundle: Path
    pid: int


def read(line: CommandLine, runtime_folder: Path) -> State:
    """`runtime_folder`: where `container install` has put the runtime. Raises OSError or Refusal."""
    # `runc state` tells the same, but costs another start of runc. An annotation may be called bundle, too.
    state = json.loads(Path(line.root, line.container, "state.json").read_bytes())
    bundle = [text for text in state["config"]["labels"] if text.startswith("bundle=")][-1].partition("=")[2]
    return State(Path(bundle), state["init_process_pid"])
