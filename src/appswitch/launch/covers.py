"""Mounts other files over some of the host's, for the programs of a copy. native/launcher/namespaces.c does it in C.

`appswitch app` names them in a variable, which the program does not inherit. Each line has a path of the host, and the
next line has the file or folder to show there.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress

from appswitch.linux.isolation import namespace

VARIABLE = "APPSWITCH_COVERS"
#: Pairs of a target and its source.
Covers = Sequence[tuple[str, str]]


def encode(covers: Covers) -> dict[str, str]:
    return {VARIABLE: "\n".join(path for pair in covers for path in pair)}


def decode(environment: Mapping[str, str]) -> Covers:
    lines = environment.get(VARIABLE, "").split("\n")
    return list(zip(lines[::2], lines[1::2], strict=False))


def install(covers: Covers) -> None:
    """Cover each target that exists, in this mount namespace. Raises OSError.

    A file whose source is missing is hidden all the same.
    """
    for target, source in covers:
        if not os.path.exists(target):
            continue
        try:
            if not os.path.samefile(target, source):
                namespace.mount_tree(target, source)
        except OSError:
            with suppress(NotADirectoryError):
                namespace.mount_tree(target, os.devnull)
