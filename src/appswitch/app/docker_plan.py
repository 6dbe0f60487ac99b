"""Adds a copy's own Docker to its plan, and derives the options of its proxy. This module does no I/O."""

from appswitch.app.file.document import EXTERNAL
from appswitch.app.plan import (
    EXCLUSIVE_OPTION,
    MANAGED_OPTION,
    TRANSPORT_OPTION,
    Part,
    Plan,
    identity_options,
)
from appswitch.features.docker.settings import DockerSettings
from appswitch.model.apps import app_tags
from appswitch.model.options import forwarder_tags

#: The part name under which listings and policies see the proxy, and so the containers' ports.
PROXY_PART = "app-docker"
_NEEDS = f"--tag={app_tags.NEEDS}="
_OPTIONAL_PORTS = f"--tag={app_tags.OPTIONAL_PORTS}=true"


def added(plan: Plan, settings: DockerSettings) -> Plan:
    """Return the plan with these settings. The parts of a `strict` application may reach the containers' ports too."""

    def extended(part: Part) -> Part:
        is_strict = any(option.startswith(_NEEDS) for option in part.options)
        return part._replace(options=[*part.options, _NEEDS + proxy_label(plan)]) if is_strict else part

    return plan._replace(parts={key: extended(part) for key, part in plan.parts.items()}, docker=settings)


def proxy_label(plan: Plan) -> str:
    return f"{plan.name}/{PROXY_PART}"


def proxy_options(plan: Plan) -> list[str]:
    """Return the proxy's options of `run`. It opens the parts' ports too, because a container may be behind any."""
    inherited = [option for option in plan.options if option.startswith(("--ip=", "--tag=group="))]
    for part in _on_localhost(plan):
        inherited += [option for option in part.options if option.startswith("--open=") or option == _OPTIONAL_PORTS]
    return [
        *identity_options(plan.name, plan.digest),
        f"--tag={app_tags.PART}={proxy_label(plan)}",
        f"--tag={'='.join(forwarder_tags.MACHINE_LOCALHOST)}",
        "--host-port=all",
        EXCLUSIVE_OPTION,
        MANAGED_OPTION,
        TRANSPORT_OPTION,
        *sorted(set(inherited)),
    ]


def opened_ports(plan: Plan) -> set[int]:
    """Return the ports of the machine that the switch holds for the copy's URLs."""
    return {port for part in _on_localhost(plan) for port in part.opens}


def _on_localhost(plan: Plan) -> list[Part]:
    return [part for part in plan.parts.values() if part.kind != EXTERNAL and part.host == plan.name]
