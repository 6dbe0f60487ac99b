"""`python -m external.compat [WORD…]`: runs the cases that match a word, or all, and writes the report.

Its parts each have a section of the report: the programs' cases, the situations, and whole systems. Only a complete run
of a part and `--report` write docs/results/compatibility.md. Any other run writes build/compat/compatibility.md.
"""

import argparse
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.harness.machine import commit
from bench.harness.origin import origin
from bench.harness.sections import replace_section, with_section

from . import report
from .lanes import LANES
from .packages import install, versions
from .play import play
from .program import Case, all_programs
from .results import Result, judged, load, save
from .scene import Effort
from .situations import report as situations_report
from .situations.programs import TRIALS
from .situations.survey import PACKAGES, survey
from .systems import report as systems_report
from .systems import survey as systems_survey
from .systems.catalog import SYSTEMS

ROOT = Path(__file__).parents[3]
BUILD = ROOT / "build" / "compat"
PUBLISHED = ROOT / "docs/results/compatibility.md"


def main() -> int:
    """Return 1 if a package could not be installed, or if a case failed under AppSwitch for no known reason."""
    parser = argparse.ArgumentParser(prog="python -m external.compat", description=__doc__)
    parser.add_argument("words", nargs="*", help="only cases whose program or name contains one of these")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--situations", action="store_true", help="only the situations; words also match their names")
    only.add_argument("--systems", action="store_true", help="only the whole systems, on one host and on three")
    only.add_argument("--cases", action="store_true", help="only the programs' cases")
    only.add_argument("--lane", action="append", choices=list(LANES), help="only the cases of this lane (repeatable)")
    only.add_argument("--report", action="store_true", help="only report the cases that were run on this commit")
    parser.add_argument("--jobs", type=int, default=2, help="how many cases at the same time (2)")
    parser.add_argument("--quick", action="store_true", help="fewer connections, and fewer runs of a situation")
    options = parser.parse_args()
    if os.geteuid() != 0 and not options.report:
        sys.exit(
            "make check WHAT=compat is for root: it makes network namespaces, and some servers are started by root only"
        )
    page = BUILD / PUBLISHED.name if options.words or options.lane or options.quick else PUBLISHED
    page.parent.mkdir(parents=True, exist_ok=True)
    page.write_text(PUBLISHED.read_text())
    passed = []
    if not (options.situations or options.systems):
        passed.append(_run_cases(options, page))
    only_cases = options.cases or options.lane or options.report
    if not (only_cases or options.systems):
        passed.append(_run_situations(options, page))
    if not (only_cases or options.situations):
        passed.append(_run_systems(options, page))
    print(f"Written: {page}")
    return 0 if all(passed) else 1


def _run_systems(options: argparse.Namespace, page: Path) -> bool:
    """Write the section about whole systems. Return whether all could be tried, and have passed."""
    if not (chosen := [system for system in SYSTEMS if _matches(system.name, options.words)]):
        return True
    if lacking := systems_survey.install(chosen, BUILD / "systems"):
        print(f"The systems were not tried, because these could not be installed: {', '.join(lacking)}")
        return False
    started = origin("make check WHAT=compat CHECK_ARGS=--systems")
    outcomes = [systems_survey.survey(system, BUILD / "systems") for system in chosen]
    text = systems_report.markdown(outcomes, started)
    page.write_text(replace_section(page.read_text(), systems_report.HEADING, text, before="## CPython"))
    return not any(reason for outcome in outcomes for reason in outcome.reasons.values())


def _run_situations(options: argparse.Namespace, page: Path) -> bool:
    """Write the section about the situations. Return whether all could be tried, and no failure lacks a cause."""
    chosen = [trial for trial in TRIALS if _matches(f"{trial.program} {trial.situation.name}", options.words)]
    packages = [*PACKAGES, *(package for trial in chosen for package in trial.packages)]
    if lacking := install(packages, BUILD):
        print(f"The situations were not tried, because these could not be installed: {', '.join(sorted(lacking))}")
        return False
    started = origin(f"make check WHAT=compat CHECK_ARGS='--situations{' --quick' if options.quick else ''}'")
    outcomes = survey(chosen, BUILD, 2 * options.jobs, quick=options.quick)  # half of the stages mostly wait
    heading, _, text = situations_report.markdown(outcomes, versions(packages, BUILD), started).partition("\n")
    page.write_text(replace_section(page.read_text(), heading, text, before="## CPython"))
    unexplained = situations_report.unexplained(outcomes)
    for name in unexplained:
        print(f"FAILED for no known reason: {name}")
    return not unexplained


def _run_cases(options: argparse.Namespace, page: Path) -> bool:
    """Write the section about the programs. Return whether all could be tried, and no failure lacks a remark."""
    programs = all_programs()
    known = {(program.name, case.name) for program in programs for case in program.cases}
    results_file = BUILD / f"results-{commit()}{'-quick' if options.quick else ''}.json"
    if options.report and not results_file.exists():
        sys.exit("nothing has been run on this commit: run make check WHAT=compat without --report first")
    saved = {key: result for key, result in load(results_file).items() if key[:2] in known}
    cases = [case for program in programs for case in program.cases]
    chosen = [case for case in cases if _matches(f"{case.program.name} {case.name}", options.words)]
    lacking = install([package for case in chosen for package in case.all_packages], BUILD, not options.report)
    if not options.report:
        effort = Effort(10, 5) if options.quick else Effort()
        tried = [case for case in chosen if not set(case.all_packages) & lacking]
        with ThreadPoolExecutor(options.jobs) as pool:
            plays = [(case, lane) for case in tried for lane in options.lane or LANES if lane in case.lanes]
            for result in pool.map(lambda pair: _play(pair[0], pair[1], effort), plays):
                saved[result.key] = result
                native = saved.get((result.program, result.case, "native"))
                _say(result, native)
                save(results_file, saved)
    everything = [package for program in programs for case in program.cases for package in case.all_packages]
    found = versions(everything, BUILD)
    page.write_text(
        with_section(page.read_text(), report.markdown(programs, saved, found, origin("make check WHAT=compat")))
    )
    explained = {(program.name, case.name) for program in programs for case in program.cases if case.remark}
    wrong = [
        row
        for row in saved.values()
        if row.lane != "native" and row.key[:2] not in explained and judged(row, saved.get((*row.key[:2], "native")))
    ]
    return not wrong and not lacking


def _matches(text: str, words: list[str]) -> bool:
    return not words or any(word.lower() in text.lower() for word in words)


def _play(case: Case, lane: str, effort: Effort) -> Result:
    name = "-".join("".join(c if c.isalnum() else " " for c in f"{case.program.name} {case.name} {lane}").split())
    return play(case, lane, BUILD, effort, BUILD / "logs" / f"{name}.log")


def _say(result: Result, native: Result | None) -> None:
    reason = judged(result, native)
    ends = ", ".join(f"{end.code} in {end.seconds:g} s" for end in result.ends)
    transports = "+".join(result.transports)
    words = [result.program, result.case, result.lane, f"FAILED: {reason}" if reason else "passed", transports, ends]
    print(" | ".join([*words, f"{result.seconds:g} s"]), flush=True)


if __name__ == "__main__":
    sys.exit(main())
