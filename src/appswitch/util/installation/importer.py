"""The import hook that gives a process only modules of the version that it has pinned."""

import mmap
import os
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

from appswitch.util.installation.snapshot import Index, PinnedFile, fingerprint


class Refusals:
    """Remembers the last module that could not be loaded, in memory that is shared with forked processes."""

    def __init__(self) -> None:
        self._page = mmap.mmap(-1, mmap.PAGESIZE)

    def add(self, name: str) -> ModuleNotFoundError:
        """Record that a module was refused, and return the error to raise."""
        self._page[:] = name.encode().ljust(len(self._page), b"\0")
        return ModuleNotFoundError(f"the installation has changed, and this version of {name} is gone", name=name)

    def last(self) -> str:
        return self._page[:].partition(b"\0")[0].decode(errors="replace")


class PinnedFinder:
    """Takes the place of Python's `PathFinder`.

    `modules` has the files of the modules and packages in `covered`. Any other module comes from the disk, but only
    while `has_changed` is false, or for the standard library while that is unchanged.
    """

    def __init__(self, modules: Index, covered: Collection[str], has_changed: Callable[[], bool]) -> None:
        self._modules = modules
        self._covered = covered
        self._has_changed = has_changed
        self._standard_library = PinnedFile(os.__file__, fingerprint(os.__file__))
        self.refusals = Refusals()

    def install(self) -> None:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return the spec of a pinned module, or None to let Python search the disk. Raises ModuleNotFoundError."""
        if (file := self._modules.get(name)) is not None:
            return self._spec_of(name, file)
        package = name.partition(".")[0]
        is_standard = package in sys.stdlib_module_names
        if self._standard_library.is_in_place() if is_standard else not self._has_changed():
            return None
        if package in self._covered:  # it did not exist, and the importing module may expect that
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        raise self.refusals.add(name)

    def _spec_of(self, name: str, file: PinnedFile) -> ModuleSpec:
        if file.path.endswith(".py"):
            spec = ModuleSpec(name, _SourceLoader(name, file, self.refusals), origin=file.path)
        else:
            try:
                path = file.loadable_path()
            except OSError:
                raise self.refusals.add(name) from None
            spec = ModuleSpec(name, _ExtensionLoader(name, path, file, self.refusals), origin=path)
        spec.has_location = True
        directory, _, filename = file.path.rpartition("/")
        if filename == "__init__.py":
            spec.submodule_search_locations = [directory]
        return spec


class _SourceLoader(SourceFileLoader):
    def __init__(self, name: str, file: PinnedFile, refusals: Refusals) -> None:
        super().__init__(name, file.path)
        self._file = file
        self._refusals = refusals

    def get_code(self, fullname: str) -> CodeType | None:
        """Load the module as usual, with its cached bytecode, if its file is in place. Otherwise compile the copy."""
        if self._file.is_in_place():
            with suppress(OSError, SyntaxError):  # it is being replaced at this moment
                code = super().get_code(fullname)
                if self._file.is_in_place():
                    return code
        try:
            source = self._file.read()
        except OSError:
            raise self._refusals.add(fullname) from None
        return compile(source, self.path, "exec", dont_inherit=True)


class _ExtensionLoader(ExtensionFileLoader):
    def __init__(self, name: str, path: str, file: PinnedFile, refusals: Refusals) -> None:
        super().__init__(name, path)
        self._file = file
        self._refusals = refusals

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Load the extension. Refuse it if it was replaced meanwhile, or if a library that it needs is gone."""
        try:
            module = super().create_module(spec)
        except ImportError as error:
            if self._file.is_in_place():
                raise
            raise self._refusals.add(self.name) from error
        if fingerprint(self.path) != self._file.original:
            raise self._refusals.add(self.name)
        return module
