"""Measures how much `appswitch run` delays a program's start, with the compiled launcher and without it."""

import os
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from ..harness.lab import Lab
from ..harness.procs import Unavailable, brief

CASE = "startup"
CELL = "true"
NATIVE, APPSWITCH = "native", Lab.APPSWITCH
PYTHON = "AppSwitch without the launcher"

Measure = Callable[[], float]


def run(lab: Lab) -> None:
    """Start the variants in turn under a running switch, and record the milliseconds from fork to exit."""
    with ExitStack() as stack:
        env = dict(os.environ)
        variants: dict[str, list[str]] = {NATIVE: ["true"]}
        samples: dict[str, list[float]] = {NATIVE: [], APPSWITCH: [], PYTHON: []}
        try:
            switch = stack.enter_context(lab.switch())
            env |= switch.env
            variants[APPSWITCH] = [*switch.run("true")]
            variants[PYTHON] = variants[APPSWITCH]
        except Unavailable as error:
            lab.skip(CASE, [CELL], APPSWITCH, str(error))
        lab.say(f"{CASE}: {lab.settings.starts} starts")
        environments = {NATIVE: env, APPSWITCH: env, PYTHON: env | {"APPSWITCH_WITHOUT": "launcher"}}
        for name, argv in variants.items():
            try:
                _timed(argv, environments[name])  # warms the file cache
            except Unavailable as error:
                lab.skip(CASE, [CELL], APPSWITCH, str(error))
                variants = {NATIVE: variants[NATIVE]}
                break
        for _ in range(lab.settings.starts):
            for name, argv in variants.items():
                samples[name].append(_timed(argv, environments[name]))
        for name in variants:
            lab.results.put(CASE, CELL, name, samples[name])


def _timed(argv: Sequence[str], env: dict[str, str]) -> float:
    """Return the milliseconds from a program's start to its exit. Raises Unavailable if it fails."""
    start = time.perf_counter_ns()
    try:
        done = subprocess.run(
            argv,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            timeout=30,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"`{os.path.basename(argv[0])}` did not run: {error}") from error
    elapsed = (time.perf_counter_ns() - start) / 1e6
    if done.returncode:
        raise Unavailable(f"exit code {done.returncode}: {brief(done.stderr.decode(errors='replace'))}")
    return elapsed
