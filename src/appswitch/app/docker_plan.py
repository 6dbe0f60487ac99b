"""Adds a copy's own Docker to its plan, and derives the options of its proxy. This module does no I/O."""

from appswitch.app.file.document import EXTERNAL
from appswitch.app.options import ON, PartOptions, of_identity
from appswitch.app.plan import TRANSPORT, Part, Plan
from appswitch.features.docker.settings import DockerSettings
from appswitch.model.apps import app_tags
from appswitch.model.options import forwarder_tags
from appswitch.model.options.program_spec import ProgramSpec

#: The part name under which listings and policies see the proxy, and so the containers' ports.
PROXY_PART = "app-docker"


def added(plan: Plan, settings: DockerSettings) -> Plan:
    """Return the plan with these settings. The parts of a `strict` application may reach the containers' ports too."""

    def extended(options: PartOptions) -> PartOptions:
        return options.with_tag(app_tags.NEEDS, proxy_label(plan)) if options.has_tag(app_tags.NEEDS) else options

    return plan.with_part_options(extended)._replace(docker=settings)


def proxy_label(plan: Plan) -> str:
    return f"{plan.name}/{PROXY_PART}"


def proxy_options(plan: Plan) -> PartOptions:
    """Return the proxy's options of `run`. It opens the parts' ports too, because a container may be behind any."""
    parts = _on_localhost(plan)
    options = (
        of_identity(plan.name, plan.digest)
        .with_tag(app_tags.PART, proxy_label(plan))
        .with_tag(*forwarder_tags.MACHINE_LOCALHOST)
        .with_tag(app_tags.MANAGED)
        .adding(ProgramSpec.host_port, "all")
        .adding(ProgramSpec.exclusive_ports, ON)
        .adding(ProgramSpec.transport, TRANSPORT)
        .adding(ProgramSpec.ip, *plan.options.values(ProgramSpec.ip))
        .adding(ProgramSpec.open, *sorted({text for part in parts for text in part.options.values(ProgramSpec.open)}))
    )
    for group in sorted(value for key, value in plan.options.tags if key == "group"):
        options = options.with_tag("group", group)
    has_optional_ports = any(part.options.has_tag(app_tags.OPTIONAL_PORTS) for part in parts)
    return options.with_tag(app_tags.OPTIONAL_PORTS) if has_optional_ports else options


def opened_ports(plan: Plan) -> set[int]:
    """Return the ports of the machine that the switch holds for the copy's URLs."""
    return {port for part in _on_localhost(plan) for port in part.opens}


def _on_localhost(plan: Plan) -> list[Part]:
    return [part for part in plan.parts.values() if part.kind != EXTERNAL and part.host == plan.name]
