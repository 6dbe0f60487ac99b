"""runc's command line, as far as the switch needs it (runc(8)). Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from appswitch.model.identity import Refusal

_SHORT = {"-b": "--bundle", "-p": "--process"}
_WITH_VALUE = {
    *("--log", "--log-format", "--root", "--criu", "--rootless", "--bundle", "--process", "--preserve-fds"),
    *("--console-socket", "--pid-file", "--pidfd-socket", "--cgroup"),
}


class CommandLine(NamedTuple):
    """`root`: runc's state, if given. `process`: the file that describes an exec.

    `first_fd`: the first descriptor for us. `signal`: that of a kill.
    """

    command: str
    container: str
    root: str
    bundle: str
    process: str
    first_fd: int
    signal: str = ""


def parse(words: Sequence[str]) -> CommandLine:
    """From the words after the program's name. Refusal."""
    options, others, rest = {}, [], iter(words)
    for word in rest:
        name, equals, value = word.partition("=")
        name = _SHORT.get(name, name)
        if name in _WITH_VALUE:
            options[name] = value if equals else next(rest, "")
        elif not word.startswith("-"):
            others.append(word)
    process, preserved = options.get("--process", ""), options.get("--preserve-fds", "0")
    signal = others.pop() if others[:1] == ["kill"] and len(others) == 3 else ""
    if len(others) != 2 or not preserved.isdecimal() or (others[0] == "exec" and not process):
        raise Refusal("the runtime does not know this command line: call it through Docker, Podman or containerd")
    root, bundle = options.get("--root", ""), options.get("--bundle", ".")
    return CommandLine(others[0], others[1], root, bundle, process, 3 + int(preserved), signal)
