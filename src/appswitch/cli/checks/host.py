"""The `appswitch doctor` checks of this host. Each public function's name is the name of its check in the output."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from appswitch import __version__
from appswitch.cli import which_switch
from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts, from_message
from appswitch.cli.logout import logout_warning
from appswitch.cluster.router import membership
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.features.kernel import hooks
from appswitch.launch import namespace_setup, outer_listener, privileged_programs
from appswitch.linux import features, libc
from appswitch.linux.bpf.epoll_reader import loading
from appswitch.linux.host import probe
from appswitch.linux.isolation import control_groups, namespace, namespace_calls, program_cgroup
from appswitch.linux.process import access
from appswitch.switch import startup
from appswitch.switch.policy import health
from appswitch.trap import core

_MIB = 1 << 20
_MIN_FREE_BYTES = 32 * _MIB
_MAX_NAMED = 12


def kernel(facts: HostFacts) -> Iterator[Finding]:
    """Check that the kernel has the features that AppSwitch uses."""
    missing = probe.missing()
    for name, consequence in missing.items():
        feature = features.FEATURES[name]
        if feature.needed or name == features.USER_NAMESPACES:
            yield from_message(PROBLEM if feature.needed or facts.uid != 0 else NOTE, consequence)
        else:
            fix = feature.fix or f"use a kernel that has it: {feature.since}"
            yield Finding(NOTE, f"no {name}: {consequence}", fix)
    refusals = list(_refused_calls())
    yield from refusals
    if not missing and not refusals:
        yield Finding(OK, f"Linux {os.uname().release} has every feature that AppSwitch uses")
    effect = "programs get the kernel's default network settings instead of the host's"
    if not os.path.isdir("/proc/sys"):
        yield Finding(NOTE, f"/proc/sys is hidden, so {effect}", "mount all of /proc; in a unit, set ProcSubset=all")
    elif os.statvfs("/proc/sys").f_flag & os.ST_RDONLY:
        fix = "mount it writable; for Docker, add --security-opt systempaths=unconfined"
        yield Finding(NOTE, f"/proc/sys is read-only, so {effect}", fix)


def _refused_calls() -> Iterator[Finding]:
    """Yield notes. If a call keeps every program from starting, the test program of `end_to_end` has the problem."""
    refused = probe.refused_namespace_calls()
    for needed, consequence in (
        (namespace_calls.FOR_PROGRAMS, "programs may not start or work"),
        (namespace_calls.FOR_HOSTNAME, "--hostname does not work"),
        (namespace_calls.FOR_SANDBOX, "--sandbox does not work"),
    ):
        if calls := [name for name in needed if name in refused]:
            text = f"{consequence}, because this system refuses {', '.join(calls)}"
            yield Finding(NOTE, text, namespace_calls.advice(calls))
    for option, kind in (("--hostname", "uts"), ("--sandbox", "ipc"), ("--sandbox", "pid")):
        limit = f"user.max_{kind}_namespaces"
        if namespace.sysctl(limit) == "0":
            yield Finding(NOTE, f"{option} does not work, because {limit} is 0", f"`sudo sysctl -w {limit}=10000`")


def epolls(facts: HostFacts) -> Iterator[Finding]:
    """Check that the running switch has the epoll reader, or that a new one would."""
    if reader := facts.status.get("epoll_reader"):
        reason, state = reader["reason"], "is in use"
    else:
        fd, reason = loading.load()
        state = "is available"
        if fd >= 0:
            os.close(fd)
    if reason is None:
        yield Finding(OK, f"the epoll reader {state}, so connects stay fast in servers with many sockets")
    elif reason == loading.NEEDS_ROOT:
        yield Finding(OK, f"the optional epoll reader, for servers with many sockets, is not available: {reason}")
    else:
        yield from_message(NOTE, f"servers with many sockets connect slowly without the epoll reader; {reason}")


def permissions(facts: HostFacts) -> Iterator[Finding]:
    """Check that this user can use the run directory and root's switch, and that the directory survives a logout."""
    folder = Path(facts.run_dir.path)
    if not folder.exists() and not os.access(folder.parent, os.W_OK | os.X_OK):
        yield Finding(PROBLEM, f"you cannot create {folder}", "choose another directory with --run-dir")
    elif folder.exists() and not facts.status and folder.stat().st_uid != facts.uid:
        yield Finding(PROBLEM, f"{folder} belongs to another user", "choose another directory with --run-dir")
    else:
        yield Finding(OK, f"you may use {folder}")
    state = Path(paths.user_state(os.environ))
    if not os.access(next(filter(os.path.exists, (state, *state.parents))), os.W_OK):
        yield Finding(NOTE, f"applications cannot keep their logs in {state}", "set XDG_STATE_HOME to another folder")
    if denial := which_switch.access_denial(facts.uid):
        yield from_message(NOTE, denial)
    elif facts.run_dir == paths.user_run_dir(os.environ, facts.uid) and which_switch.shadowing_notice(facts.uid):
        text = "root's switch is up too, but commands use your own, which has neither its services nor its cluster"
        yield Finding(NOTE, text, "to use root's, stop yours with `appswitch down`, or give --switch system")
    if warning := logout_warning(facts.run_dir.path):
        yield from_message(NOTE, warning)


def programs(facts: HostFacts) -> Iterator[Finding]:
    """Name the commands on PATH that cannot work in this user's programs: snaps, sudo and rootless Podman."""
    if facts.uid == 0:
        return
    names = {"sudo", "podman"}
    for folder in os.environ.get("PATH", "").split(os.pathsep):
        if folder.rstrip("/").endswith("/snap/bin") and os.path.isdir(folder):
            names.update(os.listdir(folder))
    affected: dict[str, list[str]] = {}
    for name in sorted(names):
        if (path := shutil.which(name)) and (advice := privileged_programs.advice_for_command(path, (), os.environ)):
            affected.setdefault(advice, []).append(name)
    for advice, commands in affected.items():
        finding = from_message(NOTE, advice)
        more = f" and {len(commands) - _MAX_NAMED} more" if len(commands) > _MAX_NAMED else ""
        named = f" ({', '.join(commands[:_MAX_NAMED])}{more})" if advice == privileged_programs.SNAP else ""
        yield finding._replace(text=finding.text + named)


def switch(facts: HostFacts) -> Iterator[Finding]:
    """Check the running switch's version and health, or that a switch could start."""
    status = facts.status
    if reason := core.unavailable_reason():
        yield from_message(NOTE, f"connecting is slower without the compiled core; {reason}")
    if not status:
        yield Finding(NOTE, f"no switch answers in {facts.run_dir}", "`appswitch up`, or the first `run`, starts one")
        try:
            startup.check_address_space()
            membership.load(paths.membership_file(facts.run_dir, os.environ, facts.uid))
        except SwitchError as error:
            yield from_message(PROBLEM, error)
    elif status["version"] != __version__:
        yield Finding(NOTE, f"{status['version']} is up, {__version__} is installed", "`appswitch up --upgrade`")
    else:
        yield Finding(OK, f"version {__version__} is up in {facts.run_dir}")
    if status.get("restarts"):
        yield Finding(NOTE, f"processes that were restarted: {status['restarts']}", f"see {facts.run_dir.log}")
    for row in status.get("unserved", []):
        yield Finding(PROBLEM, f"process {row['pid']} has outlived its switch and has no network", "restart it")


def disk(facts: HostFacts) -> Iterator[Finding]:
    """Check the free space and inodes for the run directory and the saved cluster membership."""
    used_paths = map(Path, (facts.run_dir.path, paths.membership_file(facts.run_dir, os.environ, facts.uid)))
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


def generators(facts: HostFacts) -> Iterator[Finding]:
    """Check which mechanisms can deliver a program's calls to the switch: seccomp, ptrace and kernel (BPF)."""
    outer_calls = outer_listener.find()  # what another seccomp listener traps in this process; None without one
    if outer_calls is None:
        yield Finding(OK, "seccomp is available, and `auto` takes it")
    else:
        calls = f", which takes {', '.join(sorted(outer_calls))}" if outer_calls else ""
        fix = "for faster connects, run outside of it; on WSL2, set networkingMode=nat in .wslconfig"
        yield Finding(NOTE, f"seccomp is not available under another seccomp listener{calls}", fix)
    if reason := access.ptrace_refusal():
        fix = "run it without a debugger or strace, and have a container around it allow ptrace(2)"
        yield Finding(NOTE, f"ptrace is not available ({reason})", fix)
    else:
        yield Finding(OK, "ptrace is available" + ("" if outer_calls is None else ", and `auto` takes it"))
    if obstacle := _why_no_kernel_generator(facts, outer_calls):
        yield Finding(OK, f"the optional kernel generator is not available: {obstacle}")
    else:
        yield Finding(OK, "the kernel generator is available")


def _why_no_kernel_generator(facts: HostFacts, outer_calls: frozenset[str] | None) -> str | None:
    if facts.uid != 0:
        return "it needs root"
    if outer_calls is not None:
        return "it needs a seccomp listener"
    group = control_groups.own()
    if group is None or not os.access(group.mount + group.path, os.W_OK):
        return "it needs a writable cgroup2 file system"
    try:
        with ExitStack() as stack:
            loaded = hooks.Hooks([stack.enter_context(libc.closing_fd(fd)) for fd in hooks.load()])
            namespace_setup.check_bind()
            loaded.attach_programs(stack.enter_context(program_cgroup.entered(os.getpid())))
    except OSError as error:
        return str(error.strerror)
    return None


def policy(facts: HostFacts) -> Iterator[Finding]:
    """Check that the access policy is synced with the cluster, saved and free of conflicts."""
    if (summary := facts.status.get("policy")) is None:  # no switch is up, or its version does not report this
        return
    messages = health.problems(summary, is_gateway=bool(facts.status.get("gateway")))
    problems = [from_message(PROBLEM, message) for message in messages]
    yield from problems
    if summary["id"] and not problems:
        yield Finding(OK, f"policy {summary['id']} is in force and saved")
