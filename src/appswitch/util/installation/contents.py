"""Lists what a running switch or runner may load after its start, and finds those files."""

import os
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import EXTENSION_SUFFIXES, PathFinder
from pathlib import Path

#: The directory that contains the `appswitch` package.
PATH = os.path.abspath(f"{__file__}/../../../..")

#: The modules and packages that `appswitch run` imports late. A runner needs no others.
#: Names that this Python lacks are ignored. tests/unit/installation checks that the lists are complete.
RUN_MODULES = (
    "_colorize",  # Python 3.15 imports it for the first traceback
    "_sqlite3",
    "appswitch",
    "copy",
    "difflib",
    "encodings.ascii",
    "encodings.idna",
    "encodings.latin_1",
    "encodings.punycode",
    "grp",
    "idna",
    "msgpack",
    "stringprep",
    "unicodedata",
    # asyncio, for the router, and for the proxy of a window that a part opens.
    "_asyncio",
    "_contextvars",
    "_interpreters",
    "_ssl",
    "asyncio",
    "concurrent",
    "contextvars",
    "selectors",
    "ssl",
)
#: Those that the switch's processes import late, directly or through one another.
SWITCH_MODULES = (
    *RUN_MODULES,
    # The table. The C extension of lmdb imports a module of its package when it first opens one.
    "lmdb",
    # The delay of the machine's sleep.
    "jeepney",
    # HTTP/2 at an opened port.
    "hpack",
    # The router.
    "_cffi_backend",
    "bcrypt",
    "cryptography",
    # The API.
    "calendar",
    "email",
    "h11",
    "http",
    "quopri",
    "urllib",
    # Podman's database.
    "sqlite3",
    # Policies and settings.
    "tomllib",
    # The containers' runtime, and the standby's directory.
    "_bz2",
    "_compression",
    "_lzma",
    "_posixsubprocess",
    "_zstd",
    "bz2",
    "compression",
    "locale",
    "lzma",
    "msvcrt",  # subprocess tries it
    "shutil",
    "subprocess",
    "tempfile",
    "zlib",
)
#: The data files that the switch reads late, relative to PATH: the BPF programs, and in a checkout their sources.
SWITCH_DATA = ("appswitch/features/kernel/bin/*.bpf", "../native/bpf/*.[ch]")

#: In the order in which Python prefers them.
_MODULE_SUFFIXES = (*EXTENSION_SUFFIXES, ".py")


def find_modules(names: Iterable[str]) -> dict[str, str]:
    """Map the name of each given module and of its submodules to its file, unless it is loaded already."""
    files: dict[str, str] = {}
    for name in names:
        parent = name.rpartition(".")[0]
        if name in sys.modules:
            spec = sys.modules[name].__spec__
        else:
            spec = PathFinder.find_spec(name, sys.modules[parent].__path__ if parent else None)
        if spec is None or spec.origin is None or not spec.has_location:
            continue
        if spec.submodule_search_locations is not None:
            files.update(_package_files(name, os.path.dirname(spec.origin)))
        elif spec.origin.endswith(_MODULE_SUFFIXES):
            files[name] = spec.origin
    return {name: path for name, path in files.items() if name not in sys.modules}


def find_data(patterns: Iterable[str]) -> list[str]:
    """Return the files that match patterns such as those in SWITCH_DATA."""
    paths = [Path(os.path.normpath(f"{PATH}/{pattern}")) for pattern in patterns]
    return [str(file) for path in paths for file in path.parent.glob(path.name)]


def _package_files(package: str, directory: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the file of each module in a package. Of two files for one name, the later one counts."""
    try:
        entries = os.listdir(directory)
    except OSError:
        return
    if "__init__.py" not in entries:
        return
    for suffix in reversed(_MODULE_SUFFIXES):
        for entry in entries:
            if entry.endswith(suffix) and (stem := entry.removesuffix(suffix)).isidentifier():
                yield (package if stem == "__init__" else f"{package}.{stem}"), f"{directory}/{entry}"
    for entry in entries:
        if entry.isidentifier() and entry != "__pycache__":
            yield from _package_files(f"{package}.{entry}", f"{directory}/{entry}")
