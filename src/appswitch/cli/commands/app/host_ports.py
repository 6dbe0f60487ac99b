"""The option `--host-ports` of `appswitch app`, which lets parts reach ports of the machine's own localhost.

A part is one entry of the application file, and a copy is one running instance of that file.

The option adds to the file's `host-ports`, so the parts reach the ports of both.
"""

from contextlib import suppress
from pathlib import Path

from appswitch.app.host_ports import RememberedPorts, added, in_use
from appswitch.app.plan import Plan
from appswitch.app.store.state import StateDir
from appswitch.cli.commands.app import switches
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ForgetPorts
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts

FLAG = "--host-ports"


def chosen(values: Values, plan: Plan) -> HostPorts:
    """Return the ports of the option, or else the remembered ones."""
    if (ports := given(values)) is not None:
        return ports
    try:
        return _remembered(values, plan).read()
    except SwitchError as error:
        warn(str(error))
        return ()


def apply(values: Values, plan: Plan) -> Plan:
    return added(plan, chosen(values, plan))


def follow_move(values: Values, plan: Plan, former_repository: str) -> Plan:
    """Remember the ports of a repository that has moved under its new path, and add them. Raises SwitchError."""
    if not former_repository or plan.sandbox is not None or values.flag(FLAG) or chosen(values, plan):
        return plan
    ports = RememberedPorts(Path(former_repository), switches.state_homes(values)).read()
    _remembered(values, plan).write(ports)
    return added(plan, ports)


def _remembered(values: Values, plan: Plan) -> RememberedPorts:
    return RememberedPorts(Path(plan.file).parent, switches.state_homes(values), is_folder=True)


def prepare_up(values: Values, plan: Plan, copy: StateDir) -> None:
    """Remember the option and list the ports in use. Raises SwitchError.

    If the copy is down, it gives up the ports that the option names, and those of parts that its file no longer has.
    """
    remembered, named = _remembered(values, plan), given(values)
    if named is not None and plan.sandbox is None:  # a sandbox has its own, apart from the other worktrees
        remembered.write(named)
    if not copy.has_runner():
        labels = [part.label for part in plan.parts.values()]
        client.request(copy.run_dir, ForgetPorts(file=plan.digest, parts=labels, ports=list(named or ())))
    if ports := in_use(plan):
        origin = ""
        with suppress(SwitchError):  # `chosen` has reported it
            if plan.sandbox is None and (saved := remembered.read()):
                which = "" if saved == ports else f"{_listed(saved)} "
                origin = f" ({which}remembered until `{FLAG} none`)"
        print_stderr(f"host ports, on this machine's own localhost: {_listed(ports)}{origin}")


def _listed(ports: HostPorts) -> str:
    return host_ports.show(ports).replace(",", ", ")


def given(values: Values) -> HostPorts | None:
    """Return the ports of the option, or None without it."""
    try:
        return host_ports.parse(values.all(FLAG)) if values.flag(FLAG) else None
    except ValueError as error:
        raise UsageError(f"{FLAG} {error}") from None
