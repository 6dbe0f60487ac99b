"""Builds the one tree that the deb, the rpm and the image carry: conda-forge's Python, AppSwitch and their libraries.

It needs only glibc and libgcc of the system. Python finds its files relative to itself, so the tree runs anywhere.
OpenSSL does not: it looks below PREFIX, where only root can create anything.
"""

import os
import platform
import shutil
import sys
import sysconfig
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path

from appswitch.launch import launcher

from . import elf, licences
from .python import CHECKOUT, run, write

#: Where the deb and the rpm install it. Not /usr/lib/appswitch, whose bytecode the previous rpm deletes in an upgrade.
PREFIX = Path("/usr/libexec/appswitch")
PYTHON = "bin/python3"
_STDLIB = f"lib/python{sysconfig.get_python_version()}"
SITE = f"{_STDLIB}/site-packages"
PROJECT = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]

_CORE = "appswitch/trap/_core.abi3.so"
_PROGRAMS = (launcher.PACKAGED, *(f"appswitch/features/containers/bin/appswitch-{name}" for name in ("runc", "init")))
_UNUSED_STDLIB = (
    *("test", "_test*", "_ctypes_test*", "_xxtest*", "xx*", "config-*", "site-packages", "__pycache__", "*.orig"),
    *("idlelib", "*tkinter*", "turtle*", "*curses*", "readline.*", "dbm", "ensurepip", "venv", "pydoc_data"),
    *("profiling", "_remote_debugging.*"),
)
_UNUSED_IN_SITE = ("bin", "*.pth", "kubernetes/aio")
_SYSTEM_LIBRARIES = ("libc.", "libm.", "libdl.", "libpthread.", "librt.", "libutil.", "ld-linux", "libgcc_s.")
#: The wheels of libraries may need no newer glibc than RHEL 9 has.
_PLATFORMS = ("manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, 35)))


def build(wheel: Path, work: Path) -> Path:
    """Build the tree in the folder `work`, and return its path."""
    conda, tree = work / "conda", work / "tree"
    run(CHECKOUT / "tools/python.sh", conda, PREFIX)
    shutil.copytree(conda / _STDLIB, tree / _STDLIB, ignore=shutil.ignore_patterns(*_UNUSED_STDLIB))
    (tree / PYTHON).parent.mkdir()
    shutil.copy(conda / PYTHON, tree / PYTHON)
    write(tree / "pyvenv.cfg", "include-system-site-packages = false\n")  # keeps a user's own libraries off the path
    libraries = list(_add_shared_libraries(tree, conda, binaries(tree)))
    run("strip", "--strip-unneeded", *binaries(tree))
    licences.write_for_conda(tree / "licences", conda, [PYTHON, *libraries])
    _add_appswitch(tree, wheel)
    _add_requirements(tree / SITE)
    run(tree / PYTHON, "-IB", "-m", "compileall", "-qf", "-j0", "-s", tree, "-p", PREFIX, tree / _STDLIB)
    run("chmod", "-R", "u=rwX,go=rX,g-s", tree)
    if found := problems(tree, [work, wheel.parent, CHECKOUT / "src", Path(sys.prefix)]):
        sys.exit("\n".join([*found, "Such a package would not be safe or complete, so none is built."]))
    return tree


def command(prefix: Path) -> str:
    """Return the `appswitch` script for a tree that is installed at `prefix`."""
    return f"#!{prefix / launcher.NAME} {prefix / PYTHON} -I\n{launcher.script_body(str(prefix / SITE))}"


def binaries(tree: Path) -> list[Path]:
    return sorted(filter(elf.is_elf, tree.rglob("*")))


def problems(tree: Path, build_folders: Iterable[Path]) -> list[str]:
    """List what would make the installed tree use a file outside of it, which a user might be able to create."""
    found, names = [], {path.name for path in tree.rglob("*")}
    folders = [os.fsencode(folder) for folder in build_folders]
    for path in sorted(filter(Path.is_file, tree.rglob("*"))):
        data = path.read_bytes()
        found += [f"{path} names the build's folder {os.fsdecode(name)}." for name in folders if name in data]
    for path in binaries(tree):
        linking = elf.linking(path)
        for folder in linking.search_path:
            if not Path(os.path.normpath(folder.replace("$ORIGIN", str(path.parent)))).is_relative_to(tree):
                found.append(f"{path} looks for libraries in {folder!r}.")
        missing = [name for name in linking.needed if name not in names and not name.startswith(_SYSTEM_LIBRARIES)]
        found += [f"{path} needs {name}, which is not included." for name in missing]
    return found


def _add_shared_libraries(tree: Path, conda: Path, users: Iterable[Path]) -> Iterator[str]:
    """Copy the libraries that these binaries need, directly or not, and yield their paths in the tree."""
    for name in {name for path in users for name in elf.linking(path).needed}:
        if not name.startswith(_SYSTEM_LIBRARIES) and not (target := tree / "lib" / name).exists():
            shutil.copyfile(conda / "lib" / name, target)
            yield f"lib/{name}"
            yield from _add_shared_libraries(tree, conda, [target])


def _add_appswitch(tree: Path, wheel: Path) -> None:
    site = tree / SITE
    shutil.unpack_archive(wheel, site, "zip")
    for name in (_CORE, *_PROGRAMS):
        if not (site / name).exists():
            sys.exit(f"The wheel lacks {name}: `make core` shows why it is not built.")
    run("chmod", "+x", *(site / name for name in _PROGRAMS))
    run("strip", "--strip-unneeded", site / _CORE)
    (site / _CORE).chmod(0o644)
    [data] = site.glob("*.data")
    shutil.rmtree(data)
    (site / launcher.PACKAGED).rename(tree / launcher.NAME)
    (site / launcher.PACKAGED).parent.rmdir()


def _add_requirements(site: Path) -> None:
    options = ["--no-compile", "--only-binary=:all:", "--constraint", CHECKOUT / "requirements-dev.txt"]
    options += [f"--platform={name}_{platform.machine()}" for name in _PLATFORMS]
    wanted = [*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["kubernetes"]]
    run(sys.executable, "-m", "pip", "install", "--target", site, *options, *wanted)
    run("rm", "-r", *(path for pattern in _UNUSED_IN_SITE for path in site.glob(pattern)))
