"""A private copy of a whole installation, with its libraries and its Python, that a test can change."""

import importlib.util
import json
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from support.modes import Person
from support.upgrading import install

_LIBRARIES = ("_cffi_backend", "cryptography", "dotenv", "h11", "hpack", "idna", "jeepney", "lmdb", "msgpack")
_LIBRARY_FOLDER = os.path.relpath(sysconfig.get_path("stdlib"), sys.base_prefix)
_OTHER_VERSION = "raise SystemExit('another version was loaded')\n"
_COMMAND = """#!{python} -P
import sys
from appswitch.__main__ import main
sys.exit(main())
"""


class Installation:
    """AppSwitch, its libraries and the interpreter are copies. The standard library consists of symbolic links."""

    def __init__(self, place: Path, version: str) -> None:
        self.place = place
        self.packages = install(place / _LIBRARY_FOLDER / "site-packages", version)
        for name in _LIBRARIES:
            self._copy_library(name)
        self._copy_python()
        (place / "bin/appswitch").write_text(_COMMAND.format(python=place / "bin/python"))
        (place / "bin/appswitch").chmod(0o755)

    def _copy_python(self) -> None:
        """Make the place a virtual environment, whose base is inside it."""
        base = self.place / "base"
        (base / _LIBRARY_FOLDER).mkdir(parents=True)
        for entry in Path(sysconfig.get_path("stdlib")).iterdir():
            if entry.name != "site-packages":
                (base / _LIBRARY_FOLDER / entry.name).symlink_to(entry)
        for library in Path(sys.base_prefix).glob("lib/*.so*"):  # a Python may find these relative to itself
            (base / "lib" / library.name).symlink_to(library)
        (base / "bin").mkdir()
        shutil.copy(sys.executable, base / "bin/python")
        (self.place / "bin").mkdir()
        (self.place / "bin/python").symlink_to(base / "bin/python")
        (self.place / "pyvenv.cfg").write_text(f"home = {base}/bin\ninclude-system-site-packages = false\n")

    def _copy_library(self, name: str) -> None:
        if (spec := importlib.util.find_spec(name)) is None or spec.origin is None:
            return  # some builds of cryptography need no cffi
        file = Path(spec.origin)
        if spec.submodule_search_locations is None:
            shutil.copy2(file, self.packages)
        else:
            shutil.copytree(file.parent, self.packages / name)

    def command(self, _: Person) -> Path:
        return self.place / "bin/appswitch"

    def replace(self) -> None:
        """Put a version there of which nothing works. Sources are overwritten in place, and the rest is replaced."""
        for file in list(self.packages.rglob("*")):
            if file.suffix in (".so", ".bpf"):
                file.unlink()
                file.write_text(_OTHER_VERSION)
            elif file.suffix == ".py":
                with file.open("r+") as source:  # ext4 would flush a file that is emptied first, which is slow
                    source.write(_OTHER_VERSION)
                    source.truncate()

    def move(self) -> None:
        self.place.rename(self.place.with_suffix(".moved"))

    def delete(self) -> None:
        shutil.rmtree(self.place)


def late_imports(source: Path, entry_point: str, *ignored: str) -> dict[str, list[str]]:
    """Return what the version at `source` may import after `entry_point`: see src/late_imports.py."""
    argv = [sys.executable, "-P", str(Path(__file__).with_name("src") / "late_imports.py"), str(source), entry_point]
    found: dict[str, list[str]] = json.loads(subprocess.check_output([*argv, *ignored]))
    return found
