"""Reads what a dynamically linked program or library asks of the loader."""

import re
from dataclasses import dataclass
from pathlib import Path

from .python import run


@dataclass(frozen=True)
class Linking:
    needed: list[str]
    #: The folders of DT_RPATH and DT_RUNPATH.
    search_path: list[str]
    #: The N of the oldest glibc 2.N that has all of its symbols.
    glibc_minor: int


def is_elf(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def linking(path: Path) -> Linking:
    text = run("env", "LC_ALL=C", "readelf", "--wide", "--dynamic", "--version-info", path)
    paths = re.findall(r"\(R(?:UN)?PATH\).*\[(.*)]", text)
    return Linking(
        needed=re.findall(r"\(NEEDED\).*\[(.*)]", text),
        search_path=[folder for path in paths for folder in path.split(":")],
        glibc_minor=max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", text)), default=0),
    )
