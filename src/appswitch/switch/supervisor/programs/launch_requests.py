"""Answers the launcher (native/launcher/), a C version of `appswitch run` that sends its arguments unparsed.

`check` changes nothing, and says where the command begins. `describe_veth` describes the device for a user without TUN.
`register` registers the program, and returns what the launcher needs to confine it. After any refusal the launcher
executes Python, which reports the error to the user.
"""

import struct
from functools import cache

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import CheckLaunch, DescribeVeth, Launch, RegisterProgram
from appswitch.launch import epoll_filter, filter, host_files, landlock_filter, launcher, namespace_setup, nsswitch
from appswitch.linux import features
from appswitch.linux.network import device
from appswitch.linux.syscalls import seccomp
from appswitch.model.address import unpack
from appswitch.model.options import run_arguments
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.sandbox import request as sandbox_request
from appswitch.switch.program_request import check_request
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs.programs import Programs
from appswitch.trap.options import KERNEL, PTRACE
from appswitch.util.text import diagnostics
from appswitch.util.text.argument_parser import OptionParser
from appswitch.util.text.command_line import RUN_DIR, UsageError, Values

#: Any other option is left to Python.
_PARSER = OptionParser((*run_arguments.OPTIONS, *sandbox_request.OPTIONS, RUN_DIR))
#: These bound the work for one request.
_MAX_ARGUMENTS, _MAX_TEXT, _HOST_NAME_MAX = 1024, 32 << 10, 64
#: Read at import, because a checkout may change before a supervisor restarts.
_BUILD_ID = launcher.build_id()
_MALFORMED = "the launcher's request is malformed or too large"


class LaunchRequests:
    """Handles the launcher's requests. If a handler refuses one, the client and its identity are dropped."""

    def __init__(self, context: SupervisorContext, programs: Programs) -> None:
        self._run_dir, self._control, self._programs = context.run_dir, context.control, programs

    def check(self, client: ControlClient, request: CheckLaunch) -> None:
        registration, values, command_index = self._parse(request, client.uid)
        options = check_request(registration.message()).options
        if request.has_proxy_variables and (options.egress_allow or options.proxies.used):
            raise SwitchError("the launcher neither reads nor removes proxy variables")
        # For a sandbox, the launcher passes these on to Python (features/sandbox/launch/builder.py).
        sandbox_arguments = [*sandbox_request.arguments(values), "--"] if values.flag("--sandbox") else []
        encoded = "".join(f"{argument}\0" for argument in sandbox_arguments).encode(errors="surrogateescape")
        running = " ".join(self._programs.pool.running_names())
        self._reply(client, struct.pack("!I", command_index), encoded, running.encode())

    def describe_veth(self, client: ControlClient, request: DescribeVeth) -> None:
        self._reply(client, *device.veth_recipe(namespace_setup.DEVICE, request.namespace_fd))

    def register(self, client: ControlClient, request: Launch) -> None:
        registration, _, _ = self._parse(request, client.uid)
        hosts, hostname = _bytes(request.hosts), _text(request.nodename)
        if len(hostname) > _HOST_NAME_MAX or not hostname.isascii():
            raise SwitchError(_MALFORMED)
        sources = _bytes(request.nsswitch)
        own_sources = nsswitch.for_programs(sources)
        entry, warnings = self._programs.admit(client, registration)
        client.is_launcher = True
        address, options = unpack(entry.identity.vip), entry.options
        plan = namespace_setup.NamespacePlan(
            user=client.uid != 0,
            addresses=[address],
            nameserver=self._programs.nameserver,
            resolv_conf=self._run_dir.resolv_conf,
            source4=namespace_setup.source4(address),
            mac=self._programs.mac_address(entry),
        )
        if address == plan.nameserver:
            raise SwitchError(f"{address} is the resolver's address")
        self._reply(
            client,
            b"".join(diagnostics.line(diagnostics.warning(sentence)) for sentence in warnings),
            namespace_setup.netlink_requests(plan, request.ifindex, request.device_kind),
            host_files.hosts(hosts, hostname, address),
            b"" if own_sources == sources else own_sources,
            _filter(
                raw_icmp=client.uid == 0,
                debuggers=options.allows_signal_tracer,
                sandbox=options.sandbox,
                epoll=options.traps_epoll,
                io_uring=options.io_uring,
            ),
        )

    def _parse(self, request: CheckLaunch, uid: int) -> tuple[RegisterProgram, Values, int]:
        """Return the request that `appswitch run` would send, its options, and the index of the command's name."""
        if features.left_out(features.LAUNCHER) or not _text(request.build).startswith(_BUILD_ID):
            raise SwitchError("this switch does not serve this launcher")
        arguments = _text(request.arguments).split("\0")[:-1]
        if len(arguments) > _MAX_ARGUMENTS:
            raise SwitchError(_MALFORMED)
        try:
            values = _PARSER.parse(arguments)
            if values is None or not values.args:
                raise UsageError("missing program to run")
            spec = run_arguments.spec_of(values)
            sandbox_request.check(values, uid)
        except UsageError as error:
            raise SwitchError(str(error)[:200]) from None
        # The launcher has to find a switch before anything is parsed, so it guesses which word is --run-dir.
        guessed_right = (values.one(RUN_DIR.name) is not None) is request.has_run_dir_option
        run_dirs = {_text(request.run_dir), *values.all(RUN_DIR.name)}
        if not guessed_right or run_dirs != {self._run_dir.path}:
            raise SwitchError("the arguments may mean another switch")
        for field in spec.given:
            if field.needs_python:
                raise SwitchError(f"the launcher does not support {field.flag}")
        if run_arguments.health_command(spec) is not None or run_arguments.reports_health(spec):
            raise SwitchError("the launcher does not support health commands")
        if values.flag("--workdir"):
            raise SwitchError("the launcher does not support --workdir")
        if values.one("--leftovers") == sandbox_request.KEEP or values.flag(sandbox_request.SHARE_OPTION):
            raise SwitchError("the launcher does not support a sandbox whose processes may remain")
        if spec.given.get(ProgramSpec.generator) in (PTRACE, KERNEL):
            raise SwitchError("the launcher supports only seccomp")
        registration = RegisterProgram(**spec.request(), argv=run_arguments.shortened(values.args))
        return registration, values, len(arguments) - len(values.args)

    def _reply(self, client: ControlClient, *parts: bytes) -> None:
        if not self._control.send(client, wire.encode_parts(*parts)):
            self._control.drop(client)


@cache
def _filter(*, raw_icmp: bool, debuggers: bool, sandbox: bool, epoll: bool, io_uring: bool) -> bytes:
    prefix = landlock_filter.build() + (epoll_filter.build() if epoll else b"")
    main = filter.build(raw_icmp=raw_icmp, debuggers=debuggers, sandbox=sandbox, io_uring=io_uring)
    return seccomp.with_wait_flags(prefix + main, seccomp.wait_flags())


def _bytes(value: str) -> bytes:
    """Decode a field in which the launcher sends each byte as one character."""
    if len(value) > _MAX_TEXT:
        raise SwitchError(_MALFORMED)
    try:
        return value.encode("latin-1")
    except UnicodeEncodeError:
        raise SwitchError(_MALFORMED) from None


def _text(value: str) -> str:
    """Decode a field as Python decodes its own arguments."""
    return _bytes(value).decode(errors="surrogateescape")
