"""Adds *host ports*, the ports of the machine's localhost that parts may reach, to a plan. This module does no I/O."""

from appswitch.app.options import PartOptions
from appswitch.app.plan import Plan
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts
from appswitch.model.options.program_spec import ProgramSpec


def added(plan: Plan, ports: HostPorts) -> Plan:
    """Return the plan in which all parts, and the commands of `app run`, may also reach these ports."""

    def extended(options: PartOptions) -> PartOptions:
        together = host_ports.union(_in_options(options), ports)
        return options.replacing(ProgramSpec.host_port, *([host_ports.show(together)] if together else []))

    return plan.with_all_options(extended)


def in_use(plan: Plan) -> HostPorts:
    """Return the ports that any part may reach."""
    return host_ports.union(*(_in_options(part.options) for part in plan.parts.values()))


def listed(ports: HostPorts) -> str:
    return host_ports.show(ports).replace(",", ", ")


def _in_options(options: PartOptions) -> HostPorts:
    return host_ports.union(*(host_ports.parse([text]) for text in options.values(ProgramSpec.host_port)))
