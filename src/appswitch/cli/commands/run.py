"""`appswitch run`: registers a program with the switch, confines this process, and executes the program in it.

Confining means entering a network namespace and having network calls trapped, so that the switch answers them. The
"generator" is the mechanism that traps them: seccomp, ptrace or kernel (BPF). Every start waits for this module's
imports, so it uses no third-party package, and imports rarely needed modules lazily.
"""

import errno
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
lazy import subprocess

from appswitch.cli.main import disable_features, print_stderr, warn
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import client, sandbox_socket, wire
from appswitch.control.client import ControlConnection
from appswitch.control.errors import SwitchError
from appswitch.control.wire import AttachDescriptors, RegisterProgram
from appswitch.launch import confine, covers, execution, peer_names, privileged_programs
from appswitch.launch.namespace_setup import NamespacePlan, source4
from appswitch.linux.isolation import apparmor_label
from appswitch.model.options import program_spec, run_arguments
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.model.sandbox import request as sandbox_request
from appswitch.model.sandbox.request import AppliedProfile, SandboxRequest
from appswitch.util import previous_release
lazy from appswitch.cli import run_proxy
lazy from appswitch.cli.autostart import launch, own_command
lazy from appswitch.cli.parsing.hints import missing_program_hint
lazy from appswitch.cli.profiles import merging
lazy from appswitch.features.forward.job import shown_command
lazy from appswitch.features.kernel.launch import network_files, preparation
lazy from appswitch.features.sandbox.job.start import SandboxJob
lazy from appswitch.features.sandbox.launch.enter import Sandbox, open_descriptors
lazy from appswitch.launch import allow_list_file, denial_reporter, hosts_writer, trace_writer
lazy from appswitch.launch.check_runner import CheckRunner, ReportSocket
lazy from appswitch.linux.isolation import untrusted
lazy from appswitch.linux.process import user
lazy from appswitch.linux.process.user import UserAccount
lazy from appswitch.model.identity import Refusal
lazy from appswitch.switch.program_request import check_request

#: Seconds that a switch may take to start.
_START_TIMEOUT = 120.0
_MAX_ATTEMPTS = 3
_KERNEL = "kernel"
_PASSWORD_FILE = "--egress-proxy-password-file"
#: Marks a program that `appswitch app` has started.
_MANAGED_TAG = "app.managed=true"
_PROFILE = Option("--profile", "PROFILE", "add the options that this profile has saved: see `appswitch profile`")
_REPORT = Option("--egress-report", "", "print each denied destination once on standard error, and how to allow it")
_HOSTS_CACHE = Option("--hosts-cache", "", "keep the names that it looks up often in its /etc/hosts, which is faster")


def main(values: Values) -> int:
    if not values.args:
        raise UsageError("missing program to run: appswitch run [OPTIONS] -- CMD [ARG]...")
    if (name := values.one(_PROFILE.name)) is None:
        return _run(values, None)

    profile = merging.apply(name, values, [option for option in COMMAND.options if option is not _PROFILE])
    try:
        return _run(values, profile)
    except (UsageError, SwitchError) as error:
        raise SwitchError(profile.with_source(str(error))) from None


def _run(values: Values, profile: AppliedProfile | None) -> int:
    """Become the program, or return the exit code of a failure."""
    argv = values.args
    disable_features()
    user = _find_user(values.one("--user"))
    if values.flag("--sandbox") and os.environ.get(sandbox_request.SHARE_VARIABLE) == "1":
        values.put(sandbox_request.SHARE_OPTION, "")
    sandbox_request.check(values, user.uid if user else os.geteuid())
    try:
        path = _find_program(values)
        confine.check_nested()
        spec = run_arguments.spec_of(values)
        if spec.egress_allow:
            spec.given[ProgramSpec.egress_allow] = [_read_allow_list(spec.egress_allow)]
        generator = str(spec.given.get(ProgramSpec.generator, "auto"))
        ptrace_filter = confine.ptrace_filter_for(generator, sandbox=spec.sandbox)
        if ptrace_filter is not None:
            spec.given[ProgramSpec.generator] = "ptrace"
        request = RegisterProgram(**spec.request(), argv=run_arguments.shortened(_shown(argv)))
        _describe_proxies(request, values.one(_PASSWORD_FILE))
        if user:
            request.user = user.uid
        if profile:
            request.profile = profile.path
        _check_combinations(values)
        runner = _health_runner(spec)
        switch, registration = _register(values.one("--run-dir"), request, user)
        for warning in registration["warnings"]:
            warn(warning)
        with switch, ExitStack() as stack:
            environment = _inherited_environment(registration, values.one("--env-prefix") or "")
            runner_fds = [runner.fd] if runner else []
            attach = partial(_confine_and_attach, switch, registration, spec, values, runner_fds)
            if spec.generator == _KERNEL:
                # This needs root, so it precedes the change of user.
                attach(partial(_confine_for_kernel, stack, user, environment), [])
            if user is not None:
                environment = _become_user(user, environment)
                path = _find_program(values)  # search again, with the new user's permissions
            _check_readable(path, switch)
            sandbox = job = None
            if spec.sandbox:
                wanted = SandboxRequest(values, profile)
                sandbox = _plan_sandbox(wanted, environment, path, switch)
                job = SandboxJob(
                    wanted, argv, is_part=wanted.is_of_application and _MANAGED_TAG in (request.tags or ())
                )
            if spec.generator != _KERNEL:
                attach(partial(confine.confine, ptrace_filter=ptrace_filter), sandbox.fds if sandbox else [])
            if sandbox is not None and job is not None:
                _enter_sandbox(sandbox, job, allow_renames=spec.allow_renames)
                environment = sandbox.environment
                path = sandbox.find_program(argv[0])
            if os.geteuid() != 0 and (advice := privileged_programs.advice_for_command(path, argv[1:], os.environ)):
                warn(advice)
            if runner is not None:
                runner.start(environment)
            execution.exec_program(path, argv, environment)
    except execution.NotFound as error:
        return print_stderr(f"{error}{missing_program_hint(values, COMMAND.options)}", execution.EXIT_NOT_FOUND)
    except execution.NotExecutable as error:
        return print_stderr(str(error), execution.EXIT_NOT_EXECUTABLE)
    except (confine.LaunchError, sandbox_request.SandboxError) as error:
        raise SwitchError(str(error)) from None


def _shown(argv: list[str]) -> list[str]:
    """Return a command line as `appswitch ps` shows it."""
    if argv[:2] != [sys.executable, "-IS"]:
        return argv

    return shown_command(argv)


def _check_combinations(values: Values) -> None:
    """Raise UsageError for an option that is not in the request, and does not fit the others."""
    if values.flag("--trace") and values.one("--generator") == _KERNEL:
        raise UsageError("--trace cannot show calls that the kernel generator answers: use `appswitch flows`")
    if values.flag(_REPORT.name) and values.one("--generator") == _KERNEL:
        raise UsageError("--egress-report cannot show what the kernel generator denies: use `appswitch denials`")
    if values.flag(_HOSTS_CACHE.name) and any(map(values.flag, ("--egress-allow", "--egress-audit", "--sandbox"))):
        raise UsageError(
            "--hosts-cache cannot be used with an allow list or a sandbox, because a file follows changes late: "
            "leave it out"
        )


def _find_program(values: Values) -> str:
    """Return the file to execute, or "" if it is to be looked up inside the sandbox."""
    return "" if values.flag("--workdir") else execution.find_program(values.args[0], os.environ)


def _read_allow_list(values: tuple[str, ...]) -> str:
    """Return the normalized allow list, with the entries of each @FILE. Raises SwitchError if it is invalid."""

    try:
        return allow_list_file.expand(values)
    except ValueError as error:
        raise SwitchError(f"--egress-allow {error}") from None


def _describe_proxies(request: RegisterProgram, password_path: str | None) -> None:
    """Add the proxy variables and the proxy's password to the request, if there are any. Raises SwitchError."""
    if password_path is not None or any(name.lower().endswith("_proxy") for name in os.environ):
        run_proxy.add_to_request(request, password_path)


def _inherited_environment(registration: wire.Message, prefix: str) -> dict[bytes, bytes]:
    """Return this process's environment, without proxy variables if the switch uses a proxy for the program."""
    environment = confine.inherited_environment()
    environment.pop(covers.VARIABLE.encode(), None)
    return run_proxy.without_variables(environment, prefix) if registration["uses_proxy"] else environment


def _find_user(text: str | None) -> UserAccount | None:
    """Look up the value of --user. Raises SwitchError if the user is unknown or the caller is not root."""
    if text is None:
        return None
    if os.geteuid() != 0:
        raise SwitchError("only root can run a program as another user: leave --user out, or run this as root")

    try:
        return user.find(text)
    except LookupError as error:
        raise SwitchError(f"--user: {error.args[0]}") from None


def _become_user(account: UserAccount, environment: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Switch this process to `account`, and return the program's environment. Raises SwitchError if that fails."""

    try:
        user.become(account)
    except OSError as error:
        raise SwitchError(
            f"cannot become user {account.uid} ({error.strerror}): root needs CAP_SETUID and CAP_SETGID for --user, "
            "and a container needs a mapping for that user"
        ) from None
    return user.environment(account, environment)


def _plan_sandbox(
    request: SandboxRequest, environment: dict[bytes, bytes], program: str, switch: ControlConnection
) -> Sandbox:
    """Return the sandbox that the options describe. Call this as the program's user. Raises SandboxError."""

    return Sandbox.plan(request, environment, program, switch.run_dir.path, open_descriptors())


def _enter_sandbox(sandbox: Sandbox, job: SandboxJob, *, allow_renames: bool) -> None:
    """Return in a new process inside the sandbox. This one stays as its ancestor. Raises SandboxError."""
    for warning in sandbox.enter(shares_terminal=job.shares_terminal):
        warn(warning)
    job.start(sandbox.home)
    for warning in sandbox.restrict(allow_renames=allow_renames):
        warn(warning)


def _health_runner(spec: ProgramSpec) -> CheckRunner | ReportSocket | None:
    """Return the program's own side of its health check, or None if the check has none."""
    if (command := run_arguments.health_command(spec)) is None and not run_arguments.reports_health(spec):
        return None

    return ReportSocket() if command is None else CheckRunner(command)


def _register(
    run_dir: str | None, request: RegisterProgram, user: UserAccount | None
) -> tuple[ControlConnection, wire.Message]:
    """Register the program, and return the connection and the reply. Retry if the switch's supervisor dies."""
    for _ in range(_MAX_ATTEMPTS):
        switch = find_or_start_switch(run_dir, request)
        try:
            _check_switch_owner(switch, user)
            return switch, switch.request(request)
        except client.Disconnected as error:
            switch.close()
            last_error = error
    raise last_error


def _check_switch_owner(switch: ControlConnection, user: UserAccount | None) -> None:
    """Raise SwitchError unless the switch runs as root or as the program's user, because it controls the program."""
    uid = os.geteuid() if user is None else user.uid
    if switch.uid not in (0, uid):
        raise SwitchError(
            f"the switch in {switch.run_dir} runs as user {switch.uid}, who cannot serve a program of user {uid}: "
            "run the program as that user, or under root's switch or your own"
        )


def _confine_and_attach(
    switch: ControlConnection,
    registration: wire.Message,
    spec: ProgramSpec,
    values: Values,
    runner_fds: list[int],
    confine_process: Callable[[NamespacePlan], confine.Handover],
    sandbox_fds: list[int],
) -> None:
    """Confine this process, hand its descriptors to the switch, and wait until a worker has adopted it."""
    plan = NamespacePlan(
        user=os.geteuid() != 0,
        addresses=registration["addresses"],
        nameserver=registration["nameserver"],
        resolv_conf=registration["resolv_conf"],
        private_dir=os.path.join(os.path.dirname(registration["resolv_conf"]), "stats"),  # the switch's counter files
        source4=source4(registration["addresses"][0]),
        hostname=spec.hostname or "",
        traps_debuggers=registration["traps_debuggers"],
        wait_flags=registration.get("wait_flags", previous_release.WAIT_FLAGS),
        traps_epoll=registration["traps_epoll"],
        sandbox=spec.sandbox,
        allow_renames=spec.allow_renames,
        io_uring=spec.io_uring,
        hostname_address=registration["hostname_address"],
        mac=bytes.fromhex(registration["mac"]),
        covers=() if spec.sandbox else covers.decode(os.environ),
    )
    trace_path = values.one("--trace")
    trace_fds = [] if trace_path is None else [_start_trace_writer(trace_path)]
    report_fds = [_start_reporter()] if values.flag(_REPORT.name) else []
    connect_hosts_writer = _start_hosts_writer(plan, values) if values.flag(_HOSTS_CACHE.name) else None
    handover = confine_process(plan)
    apparmor_label.leave_own_profile()
    further = {  # in the order in which the switch expects them
        "trace": trace_fds,
        "report": report_fds,
        "runner": runner_fds,
        sandbox_socket.FD_KIND: [sandbox_socket.new_socket()] if spec.sandbox else [],
        "sandbox": sandbox_fds,
        "hosts": [connect_hosts_writer()] if connect_hosts_writer else [],
    }
    counts = handover.counts | {kind: len(fds) for kind, fds in further.items()}
    all_fds = [*handover.fds, *(fd for fds in further.values() for fd in fds)]
    peers = peer_names.find(registration["running_names"], os.environb.values())
    switch.request(AttachDescriptors(device=handover.device, fds=counts, peers=peers), all_fds)


def _confine_for_kernel(
    stack: ExitStack, user: UserAccount | None, environment: dict[bytes, bytes], plan: NamespacePlan
) -> confine.Handover:
    """Confine this process for the kernel generator, and extend `environment`. `stack` cleans up if the start fails."""

    environment.update(network_files.ENVIRONMENT | environment)
    if user is not None:
        plan = plan._replace(ids=(user.uid, [user.gid, *user.groups]))
    return stack.enter_context(preparation.confined(plan, user.uid if user else 0))


def _start_trace_writer(path: str) -> int:
    """Start the writer of --trace, and return the socket for the switch. The path "" is standard error."""

    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
    try:
        if not path and sys.stderr is None:  # it was closed at startup, so descriptor 2 is another file
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        file = untrusted.open_file(path, flags) if path else os.dup(2)
    except OSError as error:
        target = path or "standard error"
        raise SwitchError(
            f"the trace cannot be written to {target} ({error.strerror}): name a file with --trace=FILE"
        ) from None
    try:
        return trace_writer.start(file)
    finally:
        os.close(file)


def _start_reporter() -> int:

    return denial_reporter.start()


def _start_hosts_writer(plan: NamespacePlan, values: Values) -> Callable[[], int]:
    """Start the writer. Return the function to call once this process is confined, which gives the switch's socket."""

    user = _find_user(values.one("--user")) if os.geteuid() == 0 else None  # the kernel generator drops root later
    return partial(hosts_writer.send_file, hosts_writer.start(user), plan.private_dir)


def _check_readable(path: str, switch: ControlConnection) -> None:
    """Raise LaunchError for an unreadable executable, whose process only root's switch can access (ptrace(2))."""
    if path and switch.uid != 0 and not os.access(path, os.R_OK):
        raise confine.LaunchError(
            f"you cannot read {path}, so your own switch cannot serve it: make it readable, or run it under "
            "root's switch"
        )


def find_or_start_switch(run_dir: str | None, request: RegisterProgram | None = None) -> ControlConnection:
    """Connect to the switch. If none is up, start one in the background, unless it would refuse `request`."""
    uid = os.geteuid()
    if (connection := client.find(run_dir, os.environ, uid)) is not None:
        return connection
    new_dir = client.run_dir_for(run_dir, os.environ, uid)
    if request is not None:
        if _MANAGED_TAG in (request.tags or ()):  # a new switch would lack the stopped switch's settings
            raise SwitchError("the switch is down: start it with `appswitch up`")
        _validate(request)
    _start_switch(new_dir.path)
    if (connection := client.connect(new_dir, uid=uid)) is None:
        raise SwitchError(f"a switch was started but has exited: see {new_dir.log}")
    return connection


def _validate(request: RegisterProgram) -> None:
    """Validate the request as a switch would, so that none is started in vain. Raises SwitchError."""

    try:
        check_request(request.message())
    except Refusal as refusal:
        raise SwitchError(str(refusal)) from None


def _start_switch(run_dir: str) -> None:
    """Run `appswitch up` in a child process, and pass on its warnings. Raises SwitchError if it fails."""

    command = own_command("up", "--run-dir", run_dir)
    try:
        result, notice = launch(command, run_dir, _START_TIMEOUT)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SwitchError(f"no switch is up and none could be started ({error}): try `appswitch up`") from None
    messages = [line.removeprefix("appswitch: ") for line in result.stderr.decode(errors="replace").splitlines()]
    failure = messages.pop() if result.returncode != 0 and messages else ""
    for warning in messages:
        print_stderr(warning)
    if result.returncode != 0:
        raise SwitchError(failure or "no switch is up and none could be started: try `appswitch up`")
    if notice:
        print_stderr(notice)


def _option_groups() -> dict[str, str]:
    """Return the options under each heading of the help. Those that only `run` itself reads come last."""
    groups = {group: [field.flag for field in FIELDS if field.group == group] for group in program_spec.GROUPS}
    groups[program_spec.IDENTITY] += ["--user"]
    groups[program_spec.REACHING] += [_HOSTS_CACHE.name]
    groups[program_spec.OUTSIDE] += [_PASSWORD_FILE, _REPORT.name]
    groups[program_spec.SANDBOX] += [_PROFILE.name, *(option.name for option in sandbox_request.OPTIONS)]
    groups[program_spec.COMPATIBILITY] += ["--trace"]
    return {group: " ".join(flags) for group, flags in groups.items()}


COMMAND = Command(
    "run",
    "[OPTIONS] [--] CMD [ARG]...",
    "Run a program with its own name, virtual IP and tags. This process becomes the program.",
    (
        *run_arguments.OPTIONS,
        *sandbox_request.OPTIONS,
        _PROFILE,
        _REPORT,
        _HOSTS_CACHE,
        Option(_PASSWORD_FILE, "FILE", "read the password for the user in --egress-proxy from this file"),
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
the program, that name resolves to the program's own address. `--hostname NAME` without `=` needs `--` before CMD.

--wait-for: connect() returns when the service is up, even on a non-blocking socket. After the timeout it fails with
ECONNREFUSED, or with EHOSTUNREACH if the name is unknown. These names resolve before they exist. With
--wait-in-background, an event loop keeps running meanwhile, and the client's own timeout applies too.

--hosts-cache is for clients that look up a program's name for each connection. Changes and DNS faults then apply up to
2 seconds late, and later still if the resolver caches that file, as Go's does.

--expose 8080:80 lets anyone who reaches this host's port 8080 connect to the program's port 80. Add an address to
restrict that: 127.0.0.1:8080:80, [::1]:8080:80. The port is open while the program listens, and programs of one
name may share it. With --at it is opened at gateways, and may be UDP: --expose 53:5353/udp --at gateways.

--open 5173 serves http://NAME.localhost:5173 on this host's loopback, even if the program listens only on its own.
All programs may open the same port: the Host header of a connection's first request chooses one.

--forward opens each TCP port of the program at this machine's localhost while it listens, for login callbacks and
development servers. Only the program's user gets in. If a port is taken, a warning says so.

--egress-allow git.example.com:22,443 --egress-allow '*.example.org' denies all other outside destinations and DNS
names, for TCP and UDP. *.name covers any depth, but not the name itself. @FILE has up to 20,000 entries, and comments
after #; `none` is the empty list. To learn a list, use --egress-audit, then `appswitch policy suggest --allow-list`.
`appswitch allow` changes the list while the program runs.

--sandbox makes the current folder writable, and the system's folders and the tools on PATH read-only. The project
has its own lasting home, temporary folders are empty, and no other file exists. Only harmless environment variables
pass. The program reaches only the sites and programs that --egress-allow names. `appswitch inspect` shows all this.
It sees only its own processes, which end with CMD. `run` stays as their parent, and behaves like CMD.

--profile codex reads ~/.config/appswitch/profiles/codex.toml. The command line adds to its lists, and overrides its
other options. With a profile, a sandbox gets its own --name and --home in each project.

--egress-proxy http://proxy.example:3128 has the switch open each allowed TCP connection through that proxy. The
program connects to the sites themselves, and gets no proxy variables. What $no_proxy names is reached directly.

--direct-dns is for a restricted program that names a DNS server, and for updates at one of the host's resolvers. An
allow list must name the port too, as in 192.0.2.53:53, and the server's answers allow no further address.

--generator kernel makes new connections without a trap, between programs that both use it. It is for root and for
trusted services, because the program keeps the host's network namespace.

--restart-calls: a signal handler without SA_RESTART can make a trapped call fail with EINTR. A tracer prevents that
in the whole program (always), or in processes with such a handler for children or timers, and everywhere after a
failure (auto). Debuggers cannot attach from outside to a traced process.

--trap-epoll is for a server with thousands of clients that adds a socket to its epoll before it connects it, under a
switch without the epoll reader. It implies --restart-calls always. Turn it off with --trap-epoll never.

--allow-renames is for programs that confine their own files with Landlock, as coding agents do. Without it, moving or
linking a file to another folder fails there with EXDEV. With it, nothing in the program can mount, as bubblewrap does.

--io-uring is for programs that use rings for files, as PostgreSQL does with io_method=io_uring. Only with --generator
kernel can a ring also connect, accept and send. Without the option, most programs fall back to other calls.

--trace prints a line for each call that the switch answers: time, thread, call, result, decision, and the
microseconds that the switch took. If the reader is too slow, lines are dropped and counted. A file's name must
follow `=`, as in --trace=calls.log.

--user sets that user's groups, HOME, SHELL, USER and LOGNAME as su does, and unsets XDG_RUNTIME_DIR. The name and
address then belong to that user, who needs no access to the switch.

Exit code: that of CMD; 125 if AppSwitch itself failed; 126 if CMD cannot be executed; 127 if it is not found.""",
    takes_args=True,
    mixed=False,
    usage_exit_code=execution.EXIT_FAILURE,
    common_options=(
        "--name --ip --tag --wait-for --host-port --open --expose --health --egress-allow --sandbox --profile --trace"
    ),
    option_hints={
        **dict.fromkeys(("-p", "--publish"), "to publish a port, use --expose, as in `--expose 8080:80`"),
        **dict.fromkeys(("-d", "--detach"), "to run a program in the background, end the command with `&`"),
    },
    option_groups=_option_groups(),
)
