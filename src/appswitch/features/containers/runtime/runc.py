"""Parses the command line with which an engine calls runc (runc(8)), and finds a container that runc has created."""

import json
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.features.containers import install
from appswitch.model.identity import Refusal

_SHORT_OPTIONS = {"-b": "--bundle", "-p": "--process"}
_OPTIONS_WITH_VALUE = {
    *("--log", "--log-format", "--root", "--criu", "--rootless", "--bundle", "--process", "--preserve-fds"),
    *("--console-socket", "--pid-file", "--pidfd-socket", "--cgroup"),
}
#: The commands for which the runtime asks the switch.
_COMMANDS = ("create", "start", "exec", "kill")
#: Seconds to wait for runc. This is less than the runtime wrapper waits for the switch.
_STATE_TIMEOUT = 60


class CommandLine(NamedTuple):
    """A parsed runc command."""

    command: str
    container: str
    root: str  # runc's state directory, if given
    bundle: str
    process: str  # the file that describes an exec
    first_fd: int  # the first descriptor number after those that the engine passes to the container
    signal: str = ""  # the argument of `kill`


def parse(argv: Sequence[str]) -> CommandLine:
    """Parse the arguments after the program's name. Raises Refusal if they are not understood."""
    positional: list[str] = []
    options, rest = {}, iter(argv)
    for arg in rest:
        name, equals, value = arg.partition("=")
        name = _SHORT_OPTIONS.get(name, name)
        if name in _OPTIONS_WITH_VALUE:
            options[name] = value if equals else next(rest, "")
        elif not arg.startswith("-") and (positional or arg in _COMMANDS):
            positional.append(arg)  # a word before the command is an option's value, as of crun's --cgroup-manager
    process, preserved = options.get("--process", ""), options.get("--preserve-fds", "0")
    signal = positional.pop() if positional[:1] == ["kill"] and len(positional) == 3 else ""
    if len(positional) != 2 or not preserved.isdecimal() or (positional[0] == "exec" and not process):
        raise Refusal("the runtime does not know this command line: call it through Docker, Podman or containerd")
    root, bundle = options.get("--root", ""), options.get("--bundle", ".")
    return CommandLine(positional[0], positional[1], root, bundle, process, 3 + int(preserved), signal)


class ContainerState(NamedTuple):
    """A container's bundle (the folder with its config.json) and its first process."""

    bundle: Path
    pid: int


def read_state(line: CommandLine, runtime_folder: Path) -> ContainerState:
    """Return the container's state. `runtime_folder` is where our runtime is installed. Raises OSError or Refusal."""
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
        result = subprocess.run(command, input=b"", capture_output=True, env={}, timeout=_STATE_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise Refusal(f"`{runc} state` did not answer in {_STATE_TIMEOUT} seconds: try again") from None
    try:
        state = json.loads(result.stdout.decode(errors="replace"))
        return ContainerState(Path(state["bundle"]), state.get("pid", 0))
    except ValueError, LookupError, TypeError:
        cause = result.stderr.decode(errors="replace").strip()[-200:] or "it printed no state"
        raise Refusal(
            f"`{runc} state` failed ({cause}): if --runc has changed since the container was created, create it again"
        ) from None
