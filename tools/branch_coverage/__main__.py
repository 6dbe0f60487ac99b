"""Runs a command, and reports what it has reached of AppSwitch. The exit code is the command's."""

import argparse
import signal
import subprocess
import sys
from pathlib import Path

from . import report
from .recording import Results, record

_ROOT = Path(__file__).resolve().parents[2]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m branch_coverage", description=__doc__)
    parser.add_argument("--append", action="store_true", help="add to the results of earlier runs")
    parser.add_argument("--package", type=Path, default=_ROOT / "src/appswitch", help="the folder to measure")
    parser.add_argument("--output", type=Path, default=_ROOT / "build/coverage", help="the folder for the reports")
    parser.add_argument("command", nargs="+", help="the command and its arguments, after --")
    options = parser.parse_args()
    package, output = options.package.resolve(), options.output
    if not (modules := sorted(package.rglob("*.py"))):
        parser.error(f"{package} has no Python files")

    output.mkdir(parents=True, exist_ok=True)
    if not options.append:
        (output / "reached.json").unlink(missing_ok=True)
    results = Results(output / "reached.json")
    with record(modules, results):
        status = _run(options.command)

    measured = report.to_coverage(modules, results)
    measured.json_report(outfile=str(output / "coverage.json"))
    measured.html_report(directory=str(output / "html"), skip_empty=True)
    print(report.table(output / "coverage.json", package))
    print(f"Each line and branch: {output}/html/index.html")
    return status


def _run(command: list[str]) -> int:
    """Run the command to its end. Ctrl-C stops only the command, so that an interrupted run is reported too."""
    previous = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        return subprocess.call(command)
    except OSError as error:
        sys.exit(f"Cannot run {command[0]}: {error.strerror}")
    finally:
        signal.signal(signal.SIGINT, previous)


if __name__ == "__main__":
    sys.exit(main())
