"""Decides from measurements whether a switch is healthy. `status`, `doctor`, the metrics and the probes all use this.

Each problem has a *kind*, from which two verdicts follow. A switch is *live* unless it has a problem that restarting a
process cures. It is *ready* unless a problem of this host keeps it from serving. Other hosts and programs affect
neither.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

#: Seconds within which a process must answer, and within which a new one must have begun to serve.
ANSWER_TIMEOUT = 3.0
START_TIMEOUT = 12.0
#: A process is in a crash loop if it has exited this often within the window, until it has run for `STABLE_AFTER`.
CRASH_LOOP_EXITS = 3
CRASH_LOOP_WINDOW = 30.0
STABLE_AFTER = 10.0
#: A process with fewer free descriptors cannot take a new program or connection.
MIN_FREE_DESCRIPTORS = 8
#: A disk with fewer free bytes cannot take a new copy of the switch's files.
MIN_FREE_BYTES = 64 << 10

#: The kinds of problems that the supervisor measures.
HUNG = "hung"
DESCRIPTORS = "descriptors"
CRASHING = "crashing"
NOT_STARTED = "not-started"
RUN_DISK = "run-disk"
STATE_DISK = "state-disk"
#: The kinds of problems that a query finds in the table and in the supervisor's state.
HOST = "host"
POLICY = "policy"
TRUST = "trust"
GATEWAY = "gateway"
CLUSTER = "cluster"
PROGRAMS = "programs"
PROCESS_KINDS = (HUNG, DESCRIPTORS, CRASHING, NOT_STARTED)
DISK_KINDS = (RUN_DISK, STATE_DISK)
KINDS = (*PROCESS_KINDS, *DISK_KINDS, HOST, POLICY, TRUST, GATEWAY, CLUSTER, PROGRAMS)
#: The switch already restarts a process that crashes, so another restart would not help.
_CURED_BY_RESTART = (HUNG, DESCRIPTORS)
#: A member serves without its state directory, but needs room in its run directory for each new listener.
_PREVENT_SERVING = (*PROCESS_KINDS, RUN_DISK)

#: The states of a process.
SERVING = "serving"
STARTING = "starting"
FAILING = "failing"
ROUTER = "router"
#: The state of another member, and of a tunnel, while this host's router cannot tell.
UNKNOWN = "unknown"
#: How the problem of a host behind NAT begins.
NOT_REACHABLE = "other hosts cannot reach this host"
_MAX_NAMES_LISTED = 3


class HealthProblem(NamedTuple):
    """`text` says what is wrong, and after its last colon what to do. `pid` is that of the process concerned, or 0."""

    kind: str
    text: str
    pid: int = 0


class ProcessFacts(NamedTuple):
    """What is known about a process that should run. `pid` is 0 if it does not. Times are seconds before now."""

    role: str
    pid: int
    age: float = 0.0
    #: How long it has left a request unanswered.
    silent_for: float = 0.0
    #: Whether it has answered the latest request. One that is not asked until it has started has not.
    has_answered: bool = True
    #: Whether it has completed its start.
    has_started: bool = True
    #: Whether a signal or a debugger has stopped it.
    is_stopped: bool = False
    lacks_descriptors: bool = False
    #: When its latest predecessors exited unexpectedly, oldest first, and how the last one did.
    exits: Sequence[float] = ()
    last_exit: str = ""
    #: Why it could not start, until it has.
    start_error: str = ""


class DiskFacts(NamedTuple):
    """The file system of a directory. `kind` is one of `DISK_KINDS`. A count is None if it has no limit."""

    kind: str
    path: str
    free_bytes: int | None = None
    free_inodes: int | None = None
    is_read_only: bool = False


class ProcessHealth(NamedTuple):
    role: str
    state: str
    #: Whether it answers right now, which it may do between two crashes.
    is_answering: bool


class Health(NamedTuple):
    """The result of `assess`."""

    processes: tuple[ProcessHealth, ...] = ()
    problems: tuple[HealthProblem, ...] = ()

    @property
    def is_router_out(self) -> bool:
        """Whether the router has failed, so that what it last wrote about the cluster may no longer be true."""
        return any(each.role == ROUTER and each.state == FAILING and not each.is_answering for each in self.processes)

    def with_problems(self, problems: Iterable[HealthProblem]) -> Health:
        return self._replace(problems=(*self.problems, *problems))

    def document(self) -> dict[str, Any]:
        """Return the `health` key of `status`."""
        kinds = {problem.kind for problem in self.problems}
        return {
            "live": kinds.isdisjoint(_CURED_BY_RESTART),
            "ready": kinds.isdisjoint(_PREVENT_SERVING),
            "processes": {each.role: each.state for each in self.processes},
            "problems": [
                {
                    "kind": kind,
                    "text": text,
                    "pid": pid or None,
                    "live": kind not in _CURED_BY_RESTART,
                    "ready": kind not in _PREVENT_SERVING,
                }
                for kind, text, pid in self.problems
            ],
        }


def assess(processes: Iterable[ProcessFacts], disks: Iterable[DiskFacts]) -> Health:
    """Return the state of each process, and the problems of the processes and disks."""
    states = []
    problems = []
    for process in processes:
        is_answering = process.has_started and process.has_answered
        problem = process_problem(process)
        state = FAILING if problem else SERVING if is_answering else STARTING
        states.append(ProcessHealth(process.role, state, is_answering))
        problems.append(problem)
    problems += map(disk_problem, disks)
    return Health(tuple(states), tuple(filter(None, problems)))


def process_problem(process: ProcessFacts) -> HealthProblem | None:
    """Return the most specific reason why a process does not serve, if there is one."""
    pid = process.pid
    name = process.role if process.role.startswith("worker-") else f"the {process.role}"
    restart = f"run `kill -KILL {pid}`, and the switch replaces it"
    if process.is_stopped:
        return HealthProblem(HUNG, f"{name} does not answer, because it is stopped: run `kill -CONT {pid}`", pid)
    if process.start_error:
        kind = CRASHING if is_crash_loop(process.exits) else NOT_STARTED
        return HealthProblem(kind, f"{name} cannot start; {process.start_error}", pid)
    if is_crash_loop(process.exits):
        text = f"{name} keeps exiting (the last one {process.last_exit}): see `appswitch logs`"
        return HealthProblem(CRASHING, text, pid)
    if process.lacks_descriptors:
        return HealthProblem(DESCRIPTORS, f"{name} is out of file descriptors: raise the limit, or {restart}", pid)
    if process.silent_for >= ANSWER_TIMEOUT:
        return HealthProblem(HUNG, f"{name} does not answer: {restart}", pid)
    if not process.has_started and process.age >= START_TIMEOUT:
        return HealthProblem(NOT_STARTED, f"{name} has not finished starting: see `appswitch logs`", pid)
    return None


def is_crash_loop(exits: Sequence[float]) -> bool:
    """Return whether a process keeps exiting. `exits` are the seconds since its latest exits, oldest first."""
    recent = [ago for ago in exits if ago < CRASH_LOOP_WINDOW]
    return len(recent) >= CRASH_LOOP_EXITS and recent[-1] < STABLE_AFTER


def disk_problem(disk: DiskFacts) -> HealthProblem | None:
    effect = "new listeners may fail" if disk.kind == RUN_DISK else "this host cannot save changes of its cluster"
    if disk.is_read_only:
        return HealthProblem(disk.kind, f"the disk of {disk.path} is read-only, so {effect}: make it writable")
    if disk.free_inodes == 0:
        return HealthProblem(disk.kind, f"the disk of {disk.path} has no free inodes, so {effect}: remove files there")
    if disk.free_bytes is not None and disk.free_bytes < MIN_FREE_BYTES:
        return HealthProblem(disk.kind, f"the disk of {disk.path} is full, so {effect}: free some space there")
    return None


def behind_nat(member: str, address: str, port: int, source: str) -> str:
    """Return the problem that `member` cannot connect to this host, whose connections it sees coming from `source`."""
    advertise = "" if source == address else f", leave, and join again with `--advertise {source}`"
    return (
        f"{NOT_REACHABLE} at {address}, port {port}; it seems to be behind NAT, because {member} sees it as {source}: "
        f"forward that port and those of --port-range to it{advertise}; or use a secure cluster"
    )


def current_members(members: Mapping[str, dict[str, Any]], health: Health) -> dict[str, dict[str, Any]]:
    """Return the table's members by name. If the router is out, their states are replaced by what is still known."""
    if not health.is_router_out:
        return dict(members)

    def without_state(member: dict[str, Any]) -> dict[str, Any]:
        state = "failed" if member["own"] else "left" if member["state"] == "left" else UNKNOWN
        tunnel = member.get("tunnel")
        return member | {"state": state, "tunnel": tunnel and tunnel | {"state": UNKNOWN, "fault": None}}

    return {name: without_state(member) for name, member in members.items()}


def warnings(members: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Return what needs attention although everything works. `members` is a result of `current_members`."""
    certified = {name: member for name, member in members.items() if member.get("tunnel")}
    admins = {name: member for name, member in certified.items() if member["tunnel"]["admin"]}
    if not certified or any(member["state"] not in ("failed", "left") or member["own"] for member in admins.values()):
        return []
    effect = "no host can join or be removed, and the policy cannot change"
    restore = "run `appswitch trust import FILE` on a member, with the file of `appswitch trust export`"
    if not admins:
        return [f"the cluster has no admin that this host knows of, so {effect}: {restore}"]
    names = ", ".join(sorted(admins)[:_MAX_NAMES_LISTED])
    return [f"no admin of the cluster is up ({names}), so {effect}: start one, or {restore}"]
