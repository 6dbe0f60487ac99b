"""`appswitch run`: become a program under the switch. Imports nothing beyond the standard library but our own."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from appswitch.cli.main import complain, leave_out_features, warn
from appswitch.cli.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import capabilities, client, wire
from appswitch.control.client import Connection
from appswitch.control.errors import SwitchError
from appswitch.control.wire import AttachDescriptors, RegisterProgram
from appswitch.launch import confine
from appswitch.launch.namespace_setup import Plan, source4
from appswitch.model import run_arguments
from appswitch.model.program_spec import ProgramSpec

if TYPE_CHECKING:
    from appswitch.launch.check_runner import Runner
    from appswitch.linux.user import User

_OURS, _NOT_EXECUTABLE, _NOT_FOUND = 125, 126, 127
#: Seconds that a switch may take to start.
_START = 120.0
_TRIES = 3
_KERNEL = "kernel"
_MANAGED = "app.managed=true"


def main(values: Values) -> int:
    if not values.words:
        raise UsageError("missing program to run: appswitch run [OPTIONS] -- CMD [ARG]...")
    if sys.platform != "linux":
        raise SwitchError("AppSwitch needs Linux: run it there")
    argv = values.words
    leave_out_features()
    user = _user(values.one("--user"))
    try:
        path = confine.find_program(argv[0], os.environ)
        confine.check_nested()
        spec = run_arguments.spec_of(values)
        ptrace_filter = confine.ptrace_filter_for(str(spec.given.get(ProgramSpec.generator, "auto")))
        if ptrace_filter is not None:
            spec.given[ProgramSpec.generator] = "ptrace"
        request = RegisterProgram(**spec.request(), argv=run_arguments.shortened(argv))
        if user:
            request.user = user.uid
        if values.flag("--trace") and values.one("--generator") == _KERNEL:
            raise UsageError("--trace cannot show calls that the kernel generator answers: use `appswitch flows`")
        runner = _runner(spec)
        switch, ours = _register(values.one("--run-dir"), request, user)
        for sentence in ours.get("warnings", ()):
            warn(sentence)
        with switch, ExitStack() as stack:
            environment = confine.inherited_environment()
            enter = partial(_enter, switch, ours, spec, values.one("--trace"), [runner.fd] if runner else [])
            if spec.generator == _KERNEL:
                enter(partial(_confine_for_kernel, stack, user))  # it takes root
            if user is not None:
                environment = _become(user, environment)
                path = confine.find_program(argv[0], os.environ)  # by this user's rights
            _check_readable(path, switch)
            if spec.generator != _KERNEL:
                enter(lambda plan: confine.confine(plan, ptrace_filter))
            if runner is not None:
                runner.start(environment)
            confine.become(path, argv, environment)
    except confine.NotFound as error:
        hint = ": options go before the program" if "--" in argv and "/" not in argv[0] else ""
        return complain(f"{error}{hint}", _NOT_FOUND)
    except confine.NotExecutable as error:
        return complain(str(error), _NOT_EXECUTABLE)
    except confine.LaunchError as error:
        return complain(str(error), _OURS)


def _user(text: str | None) -> User | None:
    """Whom --user names. SwitchError."""
    if text is None:
        return None
    if os.geteuid() != 0:
        raise SwitchError("only root can run a program as another user: leave --user out, or run this as root")
    from appswitch.linux import user  # here, for hardly a run needs it

    try:
        return user.find(text)
    except LookupError as error:
        raise SwitchError(f"--user: {error.args[0]}") from None


def _become(who: User, environment: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Be this user from now on; the program's environment. SwitchError."""
    from appswitch.linux import user

    try:
        user.become(who)
    except OSError as error:
        raise SwitchError(
            f"cannot become user {who.uid} ({error.strerror}): root needs CAP_SETUID and CAP_SETGID for --user, "
            "and a container needs a mapping for that user"
        ) from None
    return user.environment(who, environment)


def _runner(spec: ProgramSpec) -> Runner | None:
    """For --health cmd:COMMAND."""
    command = run_arguments.health_command(spec)
    if command is None:
        return None
    from appswitch.launch.check_runner import Runner  # here, for few programs have one

    return Runner(command)


def _register(run_dir: str | None, request: RegisterProgram, user: User | None) -> tuple[Connection, wire.Message]:
    """(the switch, the identity that it gave); begun anew when the switch's supervisor dies over it."""
    for _ in range(_TRIES):
        switch = find_or_start_switch(run_dir, request)
        try:
            _check_master(switch, user)
            client.require(switch.run_dir, capabilities.needed_to_run(request.message()))
            return switch, switch.request(request)
        except client.Ended as error:
            switch.close()
            ended = error
    raise ended


def _check_master(switch: Connection, user: User | None) -> None:
    """Whoever runs a switch steers its programs: root's must not be a user's, whatever that switch may say."""
    uid = os.geteuid() if user is None else user.uid
    if switch.uid not in (0, uid):
        raise SwitchError(
            f"the switch in {switch.run_dir} runs as user {switch.uid}, who cannot serve a program of user {uid}: "
            "run the program as that user, or under root's switch or your own"
        )


def _enter(
    switch: Connection,
    ours: wire.Message,
    spec: ProgramSpec,
    trace_to: str | None,
    runner: list[int],
    confined: Callable[[Plan], confine.Handover],
) -> None:
    """Become trapped, and wait until a worker has taken this program over."""
    plan = Plan(
        user=os.geteuid() != 0,
        addresses=ours["addresses"],
        nameserver=ours["nameserver"],
        resolv_conf=ours["resolv_conf"],
        aside=os.path.join(os.path.dirname(ours["resolv_conf"]), "stats"),  # the counters of the switch's processes
        source4=source4(ours["addresses"][0]),
        hostname=spec.hostname or "",
    )
    trace = _trace(trace_to, switch.uid)
    handover = confined(plan)
    counts = handover.counts | {"trace": len(trace), "runner": len(runner)}
    switch.request(AttachDescriptors(device=handover.device, fds=counts), handover.fds + trace + runner)


def _confine_for_kernel(stack: ExitStack, user: User | None, plan: Plan) -> confine.Handover:
    """`stack` cleans up after a failed start."""
    from appswitch.launch import kernel_generator  # here, for few programs use it

    return stack.enter_context(kernel_generator.confined(plan, user.uid if user else 0))


def _trace(wanted: str | None, uid: int) -> list[int]:
    """A descriptor for the lines of a trace, if there is to be one: of standard error, or of a file.

    `uid`: who is to write them.
    """
    if wanted is None:
        return []
    from appswitch.trap.tracing.sink import check as check_sink  # here, for few programs are traced

    how = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
    try:
        if not wanted and sys.stderr is None:  # closed when we were started, and another file by now
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return [check_sink(os.open(wanted, how, 0o666) if wanted else os.dup(2), uid)]
    except OSError as error:
        where = wanted or "standard error"
        raise SwitchError(
            f"the trace cannot be written to {where} ({error.strerror}): name a file with --trace=FILE"
        ) from None


def _check_readable(path: str, switch: Connection) -> None:
    """The kernel hides a program whose file its user cannot read from everybody but root (ptrace(2))."""
    if switch.uid != 0 and not os.access(path, os.R_OK):
        raise confine.LaunchError(
            f"you cannot read {path}, so your own switch cannot serve it: make it readable, or run it under "
            "root's switch"
        )


def find_or_start_switch(run_dir: str | None, request: RegisterProgram | None = None) -> Connection:
    """The switch to run under; started in the background when none is up, unless it would refuse the request."""
    uid = os.geteuid()
    found = client.find(run_dir, os.environ, uid)
    if found is not None:
        return found
    home = client.home(run_dir, os.environ, uid)
    if request is not None:
        if _MANAGED in (request.tags or ()):  # a new switch would lack the settings of the one that was stopped
            raise SwitchError("the switch is down: start it with `appswitch up`")
        _check(request)
    _start(home.path)
    found = client.connect(home, uid=uid)
    if found is None:
        raise SwitchError(f"a switch was started but has exited: see {home.log}")
    return found


def _check(request: RegisterProgram) -> None:
    from appswitch.model.identity import Refusal  # here, for a switch that is up does it
    from appswitch.switch.program_request import check_request

    try:
        check_request(request.message())
    except Refusal as refusal:
        raise SwitchError(str(refusal)) from None


def _start(run_dir: str) -> None:
    """`appswitch up`, in a process of its own."""
    import subprocess  # here, for most runs need not wait for it

    from appswitch.cli.starting import launch, own_command

    command = [*own_command(), "up", "--run-dir", run_dir]
    try:
        done, told = launch(command, run_dir, _START)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SwitchError(f"no switch is up and none could be started ({error}): try `appswitch up`") from None
    said = [line.removeprefix("appswitch: ") for line in done.stderr.decode(errors="replace").splitlines()]
    failure = said.pop() if done.returncode != 0 and said else ""
    for warning in said:
        complain(warning, 0)
    if done.returncode != 0:
        raise SwitchError(failure or "no switch is up and none could be started: try `appswitch up`")
    if told:
        complain(told, 0)


COMMAND = Command(
    "run",
    "[OPTIONS] [--] CMD [ARG]...",
    "Run a program with its own name, virtual IP and tags. This process becomes the program.",
    (
        *run_arguments.OPTIONS,
        Option("--trace", "FILE", "show its trapped calls on standard error, or write them to a file", optional=True),
        Option("--user", "USER[:GROUP]", "as root: run it as this user, by name or number"),
        RUN_DIR,
    ),
    main,
    """
If no switch is up, one is started in the background: your own, unless you have access to root's.
Without --name and --ip the program is only a client, and gets a link-local address.
A TIME is a number of seconds, or has units: 500ms, 90s, 1m30s, 2h, 1d.

--hostname: by default the program keeps the host's hostname, because many programs name their data by it. Inside
the program, that name resolves to the program's own address.

--wait-for: connect() returns when the service is up, even on a non-blocking socket. After the timeout it fails with
ECONNREFUSED, or with EHOSTUNREACH if the name is unknown. These names resolve before they exist.

--expose 8080:80 lets anyone who reaches this host's port 8080 connect to the program's port 80. Add an address to
restrict that: 127.0.0.1:8080:80, [::1]:8080:80. The port is open while the program listens, and programs of one
name may share it. With --at it is opened at gateways, and may be UDP: --expose 53:5353/udp --at gateways.

--open 5173 serves http://NAME.localhost:5173 on this host's loopback, even if the program listens only on its own.
All programs may open the same port: the Host header of a connection's first request chooses one.

--generator kernel makes new connections without a trap, between programs that both use it. It is for root and for
trusted services, because the program keeps the host's network namespace.

--trace prints a line for each call that the switch answers: time, thread, call, result, decision, and the
microseconds that the switch took. If the reader is too slow, lines are dropped and counted.

--user sets that user's groups, HOME, SHELL, USER and LOGNAME as su does, and unsets XDG_RUNTIME_DIR. The name and
address then belong to that user, who needs no access to the switch.

Exit code: that of CMD; 125 if AppSwitch itself failed; 126 if CMD cannot be executed; 127 if it is not found.""",
    words=True,
    wrong=_OURS,
)
