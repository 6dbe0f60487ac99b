"""Pins the installation for this process and those that it forks, and tells whether the one on disk still matches."""

import os
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
lazy import ctypes

from appswitch.util.installation import contents, snapshot
from appswitch.util.installation.importer import PinnedFinder


class _Pin:
    """The files are kept in packed form, because each object that a forked process reads costs it a page of memory."""

    def __init__(self, module_names: Collection[str], data_patterns: Collection[str]) -> None:
        modules = contents.find_modules(module_names)
        data = contents.find_data(data_patterns)
        sources = [path for path in modules.values() if path.endswith(".py")]
        extensions = [path for path in modules.values() if not path.endswith(".py")]
        files = snapshot.take([*sources, *data], extensions)
        _load_private_libraries(path for name, path in modules.items() if name in sys.stdlib_module_names)
        self.data = [files[path] for path in sorted(data)]
        self.descriptors = snapshot.descriptors(files.values())
        index = snapshot.Index({name: files[path] for name, path in modules.items()})
        self.finder = PinnedFinder(index, module_names, has_changed)
        loaded = [sys.executable, *_loaded_files()]
        self._paths = "\0".join([*loaded, *files])
        self._digest = hash((*map(snapshot.fingerprint, loaded), *(file.original for file in files.values())))

    def has_changed(self) -> bool:
        return hash(tuple(map(snapshot.fingerprint, self._paths.split("\0")))) != self._digest


def _load_private_libraries(standard_modules: Iterable[str]) -> None:
    """Load the libraries of these modules now if Python has its own, as conda's does. They are deleted with it."""
    if not has_private_libraries(Path(os.__file__).parents[1]):
        return

    for path in standard_modules:
        if not path.endswith(".py"):
            with suppress(OSError):  # the module cannot be imported either
                ctypes.CDLL(path)


def has_private_libraries(folder: Path) -> bool:
    """Return whether the folder that contains Python's standard library also has shared libraries for it alone."""
    return folder.parent != Path("/usr") and any(not path.match("libpython*") for path in folder.glob("lib*.so*"))


_pin: _Pin | None = None


def pin(module_names: Collection[str], data_patterns: Collection[str] = ()) -> None:
    """Pin the modules and the data files, given as in `contents.py`. Later calls change nothing."""
    global _pin
    if _pin is None:
        _pin = _Pin(module_names, data_patterns)
        _pin.finder.install()


def unpin() -> None:
    """Let this process load from the installation without further checks. It must have just seen no change."""
    global _pin
    if _pin is not None:
        sys.meta_path.remove(_pin.finder)
        _pin = None


def has_changed() -> bool:
    """Return whether executing this installation could load anything but the pinned version."""
    return _pin is not None and _pin.has_changed()


def descriptors() -> frozenset[int]:
    """Return the descriptors that a forked process must leave open."""
    return frozenset() if _pin is None else _pin.descriptors


def read_data(directory: Path, pattern: str) -> list[bytes]:
    """Return the contents of the matching data files, by name. They are the pinned ones, if any. Raises OSError."""
    if _pin is None:
        return [path.read_bytes() for path in sorted(directory.glob(pattern))]
    return [file.read() for file in _pin.data if (path := Path(file.path)).parent == directory and path.match(pattern)]


def problems() -> tuple[str, ...]:
    """Report a module that one of the switch's processes could not load."""
    if _pin is None or not (name := _pin.finder.refusals.last()):
        return ()
    return (f"the installation has changed, and the running version cannot load {name}: run `appswitch up --upgrade`",)


def _loaded_files() -> list[str]:
    specs = [getattr(module, "__spec__", None) for module in list(sys.modules.values())]
    return [spec.origin for spec in specs if spec is not None and spec.has_location]
