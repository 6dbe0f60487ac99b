"""What the runtime knows of a container that it has created."""

from __future__ import annotations

import json
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.container import install
from appswitch.container.command_line import CommandLine
from appswitch.model.identity import Refusal

#: Seconds; less than the runtime waits for us.
_TIMEOUT = 60


class State(NamedTuple):
    bundle: Path
    pid: int


def read(line: CommandLine, runtime_folder: Path) -> State:
    """`runtime_folder`: where `container install` has put the runtime. Raises OSError or Refusal."""
    # runc's own file saves a start of runc. An annotation may be called bundle, too.
    with suppress(OSError, ValueError, LookupError, TypeError):
        state = json.loads(Path(line.root or "/run/runc", line.container, "state.json").read_bytes())
        bundle = [text for text in state["config"]["labels"] if text.startswith("bundle=")][-1].partition("=")[2]
        return State(Path(bundle), state["init_process_pid"])
    return _ask(install.runc_of(runtime_folder), line)


def _ask(runc: str, line: CommandLine) -> State:
    """Use the `state` command of the OCI runtime specification."""
    command = [runc, *(("--root", line.root) if line.root else ()), "state", line.container]
    try:
        done = subprocess.run(command, input=b"", capture_output=True, env={}, timeout=_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise Refusal(f"`{runc} state` did not answer in {_TIMEOUT} seconds: try again") from None
    try:
        state = json.loads(done.stdout.decode(errors="replace"))
        return State(Path(state["bundle"]), state.get("pid", 0))
    except (ValueError, LookupError, TypeError):
        cause = done.stderr.decode(errors="replace").strip()[-200:] or "it printed no state"
        raise Refusal(
            f"`{runc} state` failed ({cause}): if --runc has changed since the container was created, create it again"
        ) from None
