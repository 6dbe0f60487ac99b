"""Gives a package bytecode with probes for a while, and keeps which of them were reached."""

import hashlib
import importlib.util
import json
import marshal
import os
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .probes import Probe, ProbedModule

#: Python uses such bytecode while the source has its hash (PEP 552). `compileall` always replaces it, so the next
#: `make venv` removes the probes that a killed run has left.
_CHECKED_HASH = (0b11).to_bytes(4, "little")


class Results:
    """The numbers of the reached probes in each version of a module. An edited module therefore starts with none."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._reached: dict[str, list[int]] = json.loads(file.read_text()) if file.exists() else {}

    def add(self, source: bytes, flags: bytes) -> None:
        reached = {number for number, flag in enumerate(flags) if flag}
        self._reached[_key(source)] = sorted(reached.union(self._reached.get(_key(source), ())))

    def reached(self, source: bytes) -> list[Probe]:
        probes = ProbedModule(source).probes
        return [probes[number] for number in self._reached.get(_key(source), ())]

    def save(self) -> None:
        self._file.write_text(json.dumps(self._reached))


def _key(source: bytes) -> str:
    return hashlib.sha256(source).hexdigest()


@contextmanager
def record(modules: Iterable[Path], results: Results) -> Iterator[None]:
    """Add to `results` what any process reaches that imports these modules meanwhile."""
    sources = {path: path.read_bytes() for path in modules}
    size = sum(map(len, sources.values()))  # a module has fewer probes than bytes
    with tempfile.NamedTemporaryFile(prefix="appswitch-coverage-", dir="/tmp") as flags, ExitStack() as installed:
        flags.truncate(size)
        os.fchmod(flags.fileno(), 0o666)  # tests run AppSwitch as other users too
        places: dict[Path, range] = {}
        offset = 0
        for path, source in sources.items():
            module = ProbedModule(source, offset)
            code = module.compile(str(path), flags.name, size)
            header = importlib.util.MAGIC_NUMBER + _CHECKED_HASH + importlib.util.source_hash(source)
            installed.enter_context(_cached_bytecode(path, header + marshal.dumps(code)))
            places[path] = range(offset, offset + len(module.probes))
            offset = places[path].stop
        try:
            yield
        finally:
            for path, place in places.items():
                results.add(sources[path], os.pread(flags.fileno(), len(place), place.start))
            results.save()


@contextmanager
def _cached_bytecode(module: Path, bytecode: bytes) -> Iterator[None]:
    """Replace a module's file in `__pycache__`, and restore it afterwards."""
    cache = Path(importlib.util.cache_from_source(str(module)))
    cache.parent.mkdir(exist_ok=True)
    original = cache.read_bytes() if cache.exists() else None
    _replace(cache, bytecode)
    try:
        yield
    finally:
        if not cache.exists() or cache.read_bytes() != bytecode:
            print(f"{module} was compiled again during the run, so its coverage is incomplete.", file=sys.stderr)
        elif original is None:
            cache.unlink()
        else:
            _replace(cache, original)


def _replace(file: Path, contents: bytes) -> None:
    new = file.with_suffix(".new")
    new.write_bytes(contents)
    new.chmod(0o644)
    new.replace(file)
