"""`appswitch forward`: prepares a forwarder (features/forward/), and becomes it."""

import os
import shlex
import sys
from contextlib import suppress

from appswitch.cli.ask import ask, check_switch
from appswitch.cli.commands import run
from appswitch.cli.main import warn
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListPrograms, ListServices, ResolveTarget
from appswitch.features.forward import job as jobs
from appswitch.features.forward import listeners, protocol, ssh
from appswitch.features.forward.checks import Listings
from appswitch.features.forward.job import ForwardError, Job, PortForward, RunOptions
from appswitch.launch import confine, execution
from appswitch.linux.sockets import fin_filter, sock_diag
from appswitch.model.identity import Refusal, check_name, check_tags
from appswitch.model.options import run_arguments
from appswitch.util.text.number import whole

_NAME = Option("--name", "NAME", "serve under this name, and not on localhost")
_VIA = Option("--via", "[USER@]HOST", "connect from this host, through ssh")
_TAG = Option("--tag", "KEY=VALUE", "connect as a program with this tag", many=True)
_ANY_USER = Option("--any-user", "", "admit every user of this machine")
_STDIO = Option("--stdio", "", "be the far end of --via, which ssh runs")
#: The options of `run` that apply to a forwarder with a name, and to one that connects from this host.
_SERVER_OPTIONS = "--ip --balance --weight --health --health-interval --health-cut"
_EGRESS_OPTIONS = "--egress --egress-allow --egress-proxy"
_RUN_OPTIONS = [each for each in run_arguments.OPTIONS if each.name in f"{_SERVER_OPTIONS} {_EGRESS_OPTIONS}".split()]
_MAX_UID = (1 << 32) - 2


def main(values: Values) -> int:
    try:
        return _far_end(values) if values.flag(_STDIO.name) else _near_end(values)
    except (ForwardError, Refusal) as error:
        raise SwitchError(str(error)) from None


def _near_end(values: Values) -> int:
    name = values.one(_NAME.name)
    job = Job(_parse([jobs.without_loopback(text) if name is None else text for text in values.args]), is_strict=True)
    via = values.one(_VIA.name)
    _check_options(values)
    given = [option.name for option in (_NAME, _TAG, *_RUN_OPTIONS) if values.flag(option.name)]
    options = {flag.removeprefix("--"): values.all(flag) for flag in given}
    if via is None:
        _check_not_itself(job, name)
    else:  # before any port is opened, which the forked process would hold
        job = job._replace(via=via, ssh=ssh.start(via, warn), remote_tags=options.pop("tag", []))
    if name is not None:
        job, options = jobs.as_server(job._replace(name=check_name(name)), options)
        run.find_or_start_switch(values.one(RUN_DIR.name)).close()
        if job.remote_tags:
            _warn_of_remote_tags(job)
    else:
        job = _with_machine_ports(job)
        if not values.flag(_ANY_USER.name):
            job = _with_user_check(job)
        options = jobs.as_client(job, options)
    if via is None or _has_switch(values):
        check_switch(values)
    if via is None:
        job, options = _check_targets(values, _listings(values), job, options)
    for fd in (job.ssh, job.netlink, *(fd for fds in job.listeners for fd in fds)):
        if fd >= 0:
            os.set_inheritable(fd, True)
    if via is not None and name is None:
        execution.exec_program(sys.executable, job.command(), confine.inherited_environment())
    return _become_program(values, job, options)


def _far_end(values: Values) -> int:
    """Take the job from the near end. This starts no switch, because nothing may remain after the login."""
    os.write(1, protocol.GREETING)
    with open(0, "rb", buffering=0, closefd=False) as stdin:  # without a buffer, because frames follow
        try:
            request = protocol.Request.decode(stdin.readline(protocol.MAX_HANDSHAKE_SIZE))
        except protocol.ProtocolError:
            raise UsageError("--stdio is only for another forwarder: use --via") from None
    job = Job(
        _parse(list(request.forwards)),
        is_far_end=True,
        tracks_health=request.tracks_health,
        probe_interval=request.probe_interval,
        is_strict=request.is_strict,
        parts=request.parts,
    )
    check_switch(values)
    listings = _listings(values)
    for forward in job.forwards:
        listings.check_near_end(forward, request.pid)
    options = jobs.as_client(job, {"tag": list(request.tags)})
    return _become_program(values, *_check_targets(values, listings, job, options))


def _parse(texts: list[str]) -> list[PortForward]:
    try:
        return jobs.parse_all(texts)
    except ValueError as error:
        raise UsageError(f"forward {error}") from None


def _check_options(values: Values) -> None:
    """Raise UsageError or Refusal for options that are invalid, or do not fit together."""
    check_tags(values.all(_TAG.name))
    if values.flag(_ANY_USER.name) and values.flag(_NAME.name):
        raise UsageError("--any-user is for this machine's localhost, where --name does not listen: leave one out")
    for option in filter(values.flag, _SERVER_OPTIONS.split()):
        if not values.flag(_NAME.name):
            raise UsageError(f"{option} is for a forwarder that serves under a name: add --name")
    for option in filter(values.flag, _EGRESS_OPTIONS.split()):
        if values.flag(_VIA.name):
            raise UsageError(f"{option} does not apply with --via, where the other host's settings do: leave it out")


def _check_not_itself(job: Job, name: str | None) -> None:
    own_ports = {forward.local_port for forward in job.forwards}
    for forward in job.forwards:
        is_own_host = forward.is_to_loopback if name is None else forward.host == check_name(name)
        if is_own_host and forward.port in own_ports:
            advice = "name a service, such as db" if name is None else "give the server's own name or address"
            raise ForwardError(f"{forward.target} is this forwarder itself: {advice}")


def _with_machine_ports(job: Job) -> Job:
    if confine.is_nested():
        raise ForwardError("a program's localhost is not the machine's: run this outside `appswitch run`")
    opened = [listeners.open_on_machine(forward) for forward in job.forwards]
    return job._replace(forwards=[forward for forward, _ in opened], listeners=[fds for _, fds in opened])


def _with_user_check(job: Job) -> Job:
    """Admit only the forwarder's own user, and under sudo the user who typed it."""
    for fds in job.listeners:
        for fd in fds:
            fin_filter.attach(fd)
    sudo_uid = whole(os.environ.get("SUDO_UID", ""), 0, _MAX_UID)
    return job._replace(netlink=sock_diag.open_socket().detach(), other_users=() if sudo_uid is None else [sudo_uid])


def _warn_of_remote_tags(job: Job) -> None:
    command = shlex.join(["appswitch", "tag", job.name, *job.remote_tags])
    warn(
        f"--tag applies only on {job.via}, so programs here that have the same tags may be denied {job.name}: to tag "
        f"the name too, run `{command}`"
    )


def _has_switch(values: Values) -> bool:
    if (connection := client.find(values.one(RUN_DIR.name), os.environ, os.geteuid())) is not None:
        connection.close()
    return connection is not None


def _listings(values: Values) -> Listings:
    return Listings(ask(values, ListServices()), ask(values, ListPrograms()))


def _check_targets(values: Values, listings: Listings, job: Job, options: RunOptions) -> tuple[Job, RunOptions]:
    """Warn of targets that are not up, and return what `Listings.complete` does. Raises ForwardError."""
    job, options = listings.complete(job, options, os.geteuid())
    for forward in job.forwards if job.is_strict else ():
        if warning := listings.check(forward):
            warn(warning)
        if "name" not in options and not forward.is_to_loopback:
            _check_policy(values, forward._replace(host=forward.host.partition("/")[0]), options.get("tag", []))
    return job, options


def _check_policy(values: Values, forward: PortForward, tags: list[str]) -> None:
    """Raise ForwardError if a client without a name is denied the target."""
    with suppress(client.Refused):  # the name is not a program's, so the forwarder's own lookup decides
        result = ask(values, ResolveTarget(target=forward.target, as_=None, tags=tags, uid=os.geteuid()))
        for port in result["ports"] if result["vip"] else ():
            if port["decision"] == "denied":
                raise ForwardError(
                    f"the connection to {forward.target} is denied ({port['rule']}): give a --tag that is allowed"
                )


def _become_program(values: Values, job: Job, options: RunOptions) -> int:
    run_values = Values({f"--{key}": given for key, given in options.items() if given}, job.command())
    if (run_dir := values.one(RUN_DIR.name)) is not None:
        run_values.put(RUN_DIR.name, run_dir)
    return run.main(run_values)


COMMAND = Command(
    "forward",
    "[OPTIONS] [LOCAL:]HOST:PORT...",
    "Reach a service at this machine's localhost, or give a name to a server that is not under AppSwitch.",
    (_NAME, _VIA, _TAG, _ANY_USER, *_RUN_OPTIONS, _STDIO, RUN_DIR),
    main,
    """
It listens at port LOCAL, and forwards TCP connections to HOST:PORT until it is interrupted. LOCAL defaults to PORT, and
0 chooses a free port. HOST is a program's name, a part such as shop/db, an outside name or address, or localhost for
the machine's own. Once it is ready, it prints one line for each port. Without --name, only your own user gets in,
and under sudo the user who typed it. ssh's form 127.0.0.1:LOCAL:HOST:PORT works too.

--via needs AppSwitch and a running switch on that host, but neither root nor a switch here. It uses ~/.ssh/config.
After a lost link it logs in again, while new clients wait. With --name too, it serves only your programs on this host.

With --name, it is unhealthy while a target fails. It connects once at its start, and probes a working target only with
--health.

Exit code: 0 after SIGTERM; 1 if it cannot start.""",
    takes_args=True,
    option_groups={
        "Options": "--name --via --tag --any-user",
        "With --name": _SERVER_OPTIONS,
        "Outside connections": _EGRESS_OPTIONS,
    },
)
