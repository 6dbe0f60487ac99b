"""The `appswitch doctor` checks of this host. Each function's name is the name of its check in the output."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from appswitch import __version__
from appswitch.cli import autostart, which_switch
from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts, of_sentence
from appswitch.control import capabilities
from appswitch.control.errors import SwitchError
from appswitch.linux import features, probe
from appswitch.switch import daemon, membership
from appswitch.trap import core

_MIB = 1 << 20
_MIN_FREE_BYTES = 32 * _MIB


def kernel(facts: HostFacts) -> Iterator[Finding]:
    """Check that the kernel has the features that AppSwitch uses."""
    missing = probe.missing()
    for name, consequence in missing.items():
        feature = features.FEATURES[name]
        if feature.needed or name == features.USER_NAMESPACES:
            yield of_sentence(PROBLEM if feature.needed or facts.uid else NOTE, consequence)
        else:
            yield Finding(
                NOTE, f"no {name}: {consequence}", feature.fix or f"use a kernel that has it: {feature.since}"
            )
    if not missing:
        yield Finding(OK, f"Linux {os.uname().release} has every feature that AppSwitch uses")
    if os.statvfs("/proc/sys").f_flag & os.ST_RDONLY:
        text = "/proc/sys is read-only, so programs get the kernel's default network settings instead of the host's"
        yield Finding(NOTE, text, "mount it writable; for Docker, add --security-opt systempaths=unconfined")


def permissions(facts: HostFacts) -> Iterator[Finding]:
    """Check that this user can use the run directory and root's switch, and that the directory survives a logout."""
    folder = Path(facts.run_dir.path)
    if not folder.exists() and not os.access(folder.parent, os.W_OK | os.X_OK):
        yield Finding(PROBLEM, f"you cannot create {folder}", "choose another directory with --run-dir")
    elif folder.exists() and not facts.status and folder.stat().st_uid != facts.uid:
        yield Finding(PROBLEM, f"{folder} belongs to another user", "choose another directory with --run-dir")
    else:
        yield Finding(OK, f"you may use {folder}")
    if denial := which_switch.access_denial(facts.uid):
        yield of_sentence(NOTE, denial)
    if warning := autostart.logout_warning(facts.run_dir.path):
        yield of_sentence(NOTE, warning)


def switch(facts: HostFacts) -> Iterator[Finding]:
    """Check the running switch's version and health, or that a switch could start."""
    status = facts.status
    if reason := core.unavailable_reason():
        yield of_sentence(NOTE, f"connecting is slower without the compiled core; {reason}")
    if not status:
        yield Finding(NOTE, f"no switch answers in {facts.run_dir}", "`appswitch up`, or the first `run`, starts one")
        try:
            daemon.check_address_space()
            membership.load(membership.file_path(facts.run_dir, os.environ, facts.uid))
        except SwitchError as error:
            yield of_sentence(PROBLEM, error)
    elif (lacking := set(capabilities.CURRENT) - capabilities.from_status(status)) or status["version"] != __version__:
        text = f"{capabilities.release(status)} is up, {__version__} is installed"
        text += f"; missing capabilities: {', '.join(sorted(lacking))}" if lacking else ""
        yield Finding(NOTE, text, "`appswitch up --upgrade`")
    else:
        yield Finding(OK, f"version {__version__} is up in {facts.run_dir}")
    if status.get("restarts"):
        yield Finding(NOTE, f"processes that were restarted: {status['restarts']}", f"see {facts.run_dir.log}")
    for row in status.get("unserved", []):
        yield Finding(PROBLEM, f"process {row['pid']} has outlived its switch and has no network", "restart it")


def disk(facts: HostFacts) -> Iterator[Finding]:
    """Check the free space and inodes for the run directory and the saved cluster membership."""
    used_paths = map(Path, (facts.run_dir.path, membership.file_path(facts.run_dir, os.environ, facts.uid)))
    folders = [next(filter(os.path.isdir, (path, *path.parents))) for path in used_paths]
    for folder in {folder.stat().st_dev: folder for folder in folders}.values():
        stats = os.statvfs(folder)
        free = stats.f_bavail * stats.f_frsize
        text = f"{folder} has {free // _MIB:,} MiB free"
        if stats.f_files and not stats.f_favail:
            yield Finding(PROBLEM, f"{folder} has no free inodes", "remove files there")
        elif stats.f_blocks and free < _MIN_FREE_BYTES:
            yield Finding(PROBLEM, text, f"free {_MIN_FREE_BYTES // _MIB} MiB there, for the table and the log")
        else:
            yield Finding(OK, text)
