"""Runs the coverage-guided fuzzer on one target: run.py TARGET SECONDS [CORPUS].

An input that raises, or takes too long or too much memory, is saved as crash-… in the current directory. Pass that file
instead of SECONDS to reproduce it. Inputs that have reached new code stay in the folder CORPUS, for the next run.
"""

import hashlib
import os
import resource
import signal
import sys
import time
from pathlib import Path

import appswitch

from . import targets
from .guided import Fuzzer

#: The limits on memory in bytes, and on the seconds that one input may take.
_MAX_MEMORY, _TIMEOUT = 1 << 30, 10


def _on_timeout(*_: object) -> None:
    sys.exit(f"An input has taken more than {_TIMEOUT} seconds.")  # no target catches SystemExit


def _save(data: bytes, folder: Path, prefix: str = "") -> Path:
    path = folder / f"{prefix}{hashlib.sha1(data).hexdigest()}"
    path.write_bytes(data)
    return path


def _try(fuzzer: Fuzzer, data: bytes, corpus: Path) -> None:
    signal.alarm(_TIMEOUT)
    try:
        is_new = fuzzer.run(data)
    except Exception, SystemExit:
        print(f"The input is saved as {_save(data, Path.cwd(), 'crash-')}.", file=sys.stderr)
        raise
    signal.alarm(0)
    if is_new:
        _save(data, corpus)


def _fuzz(name: str, seconds: int, corpus: Path) -> None:
    corpus.mkdir(parents=True, exist_ok=True)
    seeds = [*targets.seeds(name), *(path.read_bytes() for path in sorted(corpus.iterdir()))]
    count, deadline = 0, time.monotonic() + seconds
    with Fuzzer(targets.TARGETS[name], os.path.dirname(appswitch.__file__), seeds, time.time_ns()) as fuzzer:
        for data in seeds:
            _try(fuzzer, data, corpus)
        known = fuzzer.branches
        while time.monotonic() < deadline:
            _try(fuzzer, fuzzer.next_input(), corpus)
            count += 1
    print(f"{count} inputs have reached {fuzzer.branches} branches, of which {fuzzer.branches - known} are new.")


def main() -> None:
    name, seconds_or_file, *rest = sys.argv[1:]
    resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY, _MAX_MEMORY))
    signal.signal(signal.SIGALRM, _on_timeout)
    if seconds_or_file.isdecimal():
        _fuzz(name, int(seconds_or_file), Path(rest[0] if rest else f"build/fuzz/{name}"))
    else:
        targets.TARGETS[name](Path(seconds_or_file).read_bytes())


main()
