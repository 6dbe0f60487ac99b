"""Parses the parts of runc's command line (runc(8)) that the switch needs when an engine calls the runtime. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from appswitch.model.identity import Refusal

_SHORT_OPTIONS = {"-b": "--bundle", "-p": "--process"}
_OPTIONS_WITH_VALUE = {
    *("--log", "--log-format", "--root", "--criu", "--rootless", "--bundle", "--process", "--preserve-fds"),
    *("--console-socket", "--pid-file", "--pidfd-socket", "--cgroup"),
}


class CommandLine(NamedTuple):
    """A parsed runc command.

    `root` is runc's state directory, if given. `process` is the file that describes an exec. `first_fd` is the first
    descriptor number after those that the engine passes to the container. `signal` is the argument of `kill`.
    """

    command: str
    container: str
    root: str
    bundle: str
    process: str
    first_fd: int
    signal: str = ""


def parse(argv: Sequence[str]) -> CommandLine:
    """Parse the arguments after the program's name. Raises Refusal if they are not understood."""
    options, positional, rest = {}, [], iter(argv)
    for arg in rest:
        name, equals, value = arg.partition("=")
        name = _SHORT_OPTIONS.get(name, name)
        if name in _OPTIONS_WITH_VALUE:
            options[name] = value if equals else next(rest, "")
        elif not arg.startswith("-"):
            positional.append(arg)
    process, preserved = options.get("--process", ""), options.get("--preserve-fds", "0")
    signal = positional.pop() if positional[:1] == ["kill"] and len(positional) == 3 else ""
    if len(positional) != 2 or not preserved.isdecimal() or (positional[0] == "exec" and not process):
        raise Refusal("the runtime does not know this command line: call it through Docker, Podman or containerd")
    root, bundle = options.get("--root", ""), options.get("--bundle", ".")
    return CommandLine(positional[0], positional[1], root, bundle, process, 3 + int(preserved), signal)
