"""Reports results: as a section of docs/results/compatibility.md, and as a summary on standard output."""

from collections.abc import Sequence
from pathlib import Path

from bench.harness.sections import replace_section

from .verdicts import Judged

PATH = Path(__file__).resolve().parents[2] / "docs/results/compatibility.md"


def write(path: Path, heading: str, text: str) -> None:
    """Write docs/results/compatibility.md to `path`, with one section replaced or appended."""
    path.write_text(replace_section(PATH.read_text(), heading, text))
    print(f"Written: {path}")


def summarize(judged: Sequence[Judged]) -> int:
    """Print the tests that differ, and return the exit status: 1 if one of them is not listed."""
    new = [(one.lane, name, outcome) for one in judged for name, outcome in one.new.items()]
    for lane, name, outcome in new:
        print(f"\n== {name} ({lane}): {outcome.what}, and passes natively\n{outcome.told}")
    for one in judged:
        for name in one.once:
            print(f"{name} ({one.lane}): failed, then passed when it was run again")
        for name in one.fickle:
            print(f"{name} ({one.lane}): failed, and also failed natively when it was run again")
    failing = sum(len(one.listed) + len(one.new) for one in judged)
    total = sum(one.natively for one in judged)
    print(f"\n{total} runs of tests pass natively; {failing} of them fail under AppSwitch, {len(new)} unlisted.")
    return 1 if new else 0
