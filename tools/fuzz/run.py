"""Runs the coverage-guided fuzzer (atheris, libFuzzer) on one target: run.py TARGET SECONDS [CORPUS].

An input that raises is saved as crash-… in the current directory. Pass that file instead of SECONDS to reproduce it.
"""

import sys
from pathlib import Path

import atheris

with atheris.instrument_imports(include=["appswitch"]):
    from . import targets

#: The limits on input size in bytes, on memory in megabytes, and on the seconds that one input may take.
_MAX_INPUT, _MAX_MEGABYTES, _TIMEOUT = 4096, 1024, 10


def main() -> None:
    name, seconds_or_file, *rest = sys.argv[1:]
    arguments = [sys.argv[0], f"-max_len={_MAX_INPUT}", f"-rss_limit_mb={_MAX_MEGABYTES}", f"-timeout={_TIMEOUT}"]
    if seconds_or_file.isdecimal():
        corpus = Path(rest[0] if rest else f"build/fuzz/{name}")
        corpus.mkdir(parents=True, exist_ok=True)
        for number, seed in enumerate(targets.seeds(name)):
            (corpus / f"seed-{number}").write_bytes(seed)
        arguments += [f"-max_total_time={seconds_or_file}", "-print_final_stats=1", str(corpus)]
    else:
        arguments.append(seconds_or_file)
    atheris.Setup(arguments, targets.TARGETS[name])
    atheris.Fuzz()


main()
