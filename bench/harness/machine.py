"""Describes the machine and the versions of the tools, for the benchmarks' pages."""

import os
import platform
import re
import shutil
import subprocess
import time
from pathlib import Path

from .cpu import with_idle_cores
from .paths import ROOT
from .switch import command

IDLE = "Idle cores before the run"
"""The label of a row whose value looks like `1.98 of 2`."""
BACKGROUND_CORES = 0.1
"""A machine counts as idle if at most this many cores are busy."""
STEAL = "Steal time during the run, %"
"""The label of a row whose value looks like `1.2`."""
MAX_STEAL_PERCENT = 5.0
"""With more steal time, other guests of the hypervisor distort the figures, although this machine looks idle."""
DIRTY = "-dirty"
_SETTLE_SECONDS = 4


def identify() -> dict[str, str]:
    """Return the description of the machine and of AppSwitch's version, by label. An unknown value is omitted."""
    rows = [
        ("Processor", f"{_cpu_model()}, {len(os.sched_getaffinity(0))} cores usable"),
        ("Hypervisor", _hypervisor()),
        ("Memory", f"{_memory_gib():.1f} GiB"),
        ("Kernel", f"{platform.system()} {platform.release()} ({platform.machine()})"),
        ("Distribution", platform.freedesktop_os_release().get("PRETTY_NAME", "unknown")),
        ("Python", platform.python_version()),
        ("AppSwitch", _version([command(), "version"]).removeprefix("appswitch ")),
        ("Commit", commit()),
    ]
    return {name: value for name, value in rows if value}


def describe() -> dict[str, str]:
    """Return the result of `identify`, with the machine's load and the versions of the tools."""
    rows = [
        ("net.core.wmem_max", f"{_read('/proc/sys/net/core/wmem_max')} bytes"),
        ("User", "root" if os.geteuid() == 0 else "ordinary user"),
        ("Load average at the start", " ".join(f"{load:.2f}" for load in os.getloadavg())),
        (IDLE, _idle_cores()),
        ("iperf", _version(["iperf", "-v"])),
        ("nginx", _version(["nginx", "-v"]).removeprefix("nginx version: ")),
        ("wrk", _version(["wrk", "-v"]).split(" Copyright")[0].removeprefix("wrk ")),
        *((name, package_version(name.lower())) for name in ("HAProxy", "passt", "slirp4netns")),
        ("C compiler", _version(["gcc", "--version"])),
    ]
    return identify() | {name: value for name, value in rows if value}


def _idle_cores() -> str:
    """Return the value of the row IDLE, after waiting briefly for the remains of a build or an earlier run to end."""
    cores = len(os.sched_getaffinity(0))
    for _ in range(_SETTLE_SECONDS):
        _, idle = with_idle_cores(lambda: time.sleep(1))
        if cores - idle <= BACKGROUND_CORES:
            break
    return f"{idle:.2f} of {cores}"


def version_number(argv: list[str]) -> str:
    """Return the first number with a dot that a version command prints, or "unknown"."""
    found = re.search(r"[0-9]+(\.[0-9]+)+", _version(argv))
    return found[0] if found else "unknown"


def commit(root: Path = ROOT) -> str:
    """Return the commit that is being measured, or "" outside a repository.

    It ends in `-dirty` if a tracked file has changed. Files in docs/ do not count, because benchmarks rewrite them.
    """

    def git(*args: str) -> str:
        return subprocess.run(["git", "-C", root, *args], capture_output=True, text=True, timeout=60).stdout.strip()

    try:
        head = git("rev-parse", "--short", "HEAD")
        changes = git("status", "--porcelain", "--untracked-files=no", "--", ":(exclude)docs")
    except OSError, subprocess.TimeoutExpired:
        return ""
    return head + DIRTY if head and changes else head


def package_version(package: str) -> str:
    """Return the version of a Debian package, or "" if it is unknown. Debian's pasta reports no version itself."""
    version = _version(["dpkg-query", "--show", "--showformat=${Version}", package])
    return version if version[0].isdigit() else ""


def _read(path: str) -> str:
    try:
        return Path(path).read_text().strip()
    except OSError:
        return "unknown"


def _cpu_model() -> str:
    for line in _read("/proc/cpuinfo").splitlines():
        if line.startswith(("model name", "Model")):
            return line.partition(":")[2].strip()
    return platform.machine()


def _hypervisor() -> str:
    try:
        result = subprocess.run(
            ["lscpu"], capture_output=True, text=True, timeout=10, env={**os.environ, "LC_ALL": "C"}
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    for line in result.stdout.splitlines():
        if line.startswith("Hypervisor vendor:"):
            return line.partition(":")[2].strip()
    return "none seen"


def _memory_gib() -> float:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30


def _version(argv: list[str]) -> str:
    """Return the first line of a version command's output, whatever its exit code."""
    if shutil.which(argv[0]) is None:
        return "not installed"
    try:
        result = subprocess.run(argv, capture_output=True, text=True, timeout=10)
    except OSError, subprocess.TimeoutExpired:
        return "no answer"
    lines = (result.stdout + result.stderr).strip().splitlines()
    # The first line of a traceback is not a version.
    return "no answer" if not lines or lines[0].startswith("Traceback") else lines[0].strip()
