"""Finds the bundle and the first process of a container that the OCI runtime (runc) has created."""

from __future__ import annotations

import json
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.container import install
from appswitch.container.command_line import CommandLine
from appswitch.model.identity import Refusal

#: Seconds to wait for runc. This is less than the runtime wrapper waits for the switch.
_TIMEOUT = 60


class ContainerState(NamedTuple):
    bundle: Path
    pid: int


def read(line: CommandLine, runtime_folder: Path) -> ContainerState:
    """Return the state of the command's container. Raises OSError or Refusal.

    `runtime_folder` is where `appswitch container install` has put the runtime.
    """
    # Reading runc's state file avoids starting runc. Take the last "bundle=", since an annotation may have that name.
    with suppress(OSError, ValueError, LookupError, TypeError):
        state = json.loads(Path(line.root or "/run/runc", line.container, "state.json").read_bytes())
        bundle = [text for text in state["config"]["labels"] if text.startswith("bundle=")][-1].partition("=")[2]
        return ContainerState(Path(bundle), state["init_process_pid"])
    return _query_runtime(install.runc_of(runtime_folder), line)


def _query_runtime(runc: str, line: CommandLine) -> ContainerState:
    """Query the runtime with the `state` command of the OCI runtime specification."""
    command = [runc, *(("--root", line.root) if line.root else ()), "state", line.container]
    try:
        result = subprocess.run(command, input=b"", capture_output=True, env={}, timeout=_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise Refusal(f"`{runc} state` did not answer in {_TIMEOUT} seconds: try again") from None
    try:
        state = json.loads(result.stdout.decode(errors="replace"))
        return ContainerState(Path(state["bundle"]), state.get("pid", 0))
    except (ValueError, LookupError, TypeError):
        cause = result.stderr.decode(errors="replace").strip()[-200:] or "it printed no state"
        raise Refusal(
            f"`{runc} state` failed ({cause}): if --runc has changed since the container was created, create it again"
        ) from None
