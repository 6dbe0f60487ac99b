"""The option `--host-ports`, which lets parts reach ports of the machine's own localhost.

It adds to the file's `host-ports`, and is remembered for all worktrees. A sandbox has its own ports.
"""

from appswitch.app import host_ports as plan_ports
from appswitch.app.copy.locate import Copy
from appswitch.app.plan import Plan
from appswitch.app.store.state import StateDir
from appswitch.control import client
from appswitch.control.requests import ForgetPorts
from appswitch.model.options.host_ports import HostPorts
from appswitch.util.text.diagnostics import print_stderr


def chosen(copy: Copy) -> HostPorts:
    """Return the ports of the option, or else the remembered ones. Raises SwitchError."""
    return _remembered(copy) if copy.choices.host_ports is None else copy.choices.host_ports


def added(copy: Copy, plan: Plan) -> Plan:
    return plan if plan.sandbox else plan_ports.added(plan, chosen(copy))


def remember(copy: Copy, plan: Plan, state: StateDir) -> None:
    """Remember the option of `up`, and list the ports in use. Raises SwitchError.

    If the copy is down, it gives up the ports that the option names, and those of parts that its file no longer has.
    """
    named = copy.choices.host_ports
    if named is not None and plan.sandbox is None:
        copy.copies.settings_of(copy.file.parent).update(lambda values: values._replace(host_ports=named))
    if not state.has_runner():
        labels = [part.label for part in plan.parts.values()]
        client.request(state.run_dir, ForgetPorts(file=plan.digest, parts=labels, ports=list(named or ())))
    if ports := plan_ports.in_use(plan):
        origin = ""
        if plan.sandbox is None and (saved := _remembered(copy)):
            which = "" if saved == ports else f"{plan_ports.listed(saved)} "
            origin = f" ({which}remembered until `--host-ports none`)"
        print_stderr(f"host ports, on this machine's own localhost: {plan_ports.listed(ports)}{origin}")


def _remembered(copy: Copy) -> HostPorts:
    return copy.copies.settings_of(copy.file.parent).read().host_ports
