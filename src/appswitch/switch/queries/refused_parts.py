"""Finds the part of an application that a refused connection was meant for.

All parts share their application's name and address. So the flow of a port without a listener has only that name, and
the queries add the part that served the port last.
"""

from appswitch.model.apps import app_tags
from appswitch.model.service import TCP
from appswitch.model.telemetry.flow import REFUSED, Flow
from appswitch.table.store import Table


def with_part(table: Table, flow: Flow) -> Flow:
    """Return a refused flow with the label of its port's part as the service, if that is known."""
    if flow.verdict != REFUSED or flow.protocol != TCP or not flow.service or "/" in flow.service:
        return flow
    if (vip := table.vip_of(flow.service)) is None:
        return flow
    label = table.own_ports.last_part(vip, flow.port)
    return flow.to_part(label) if label and app_tags.split(label)[0] == flow.service else flow
