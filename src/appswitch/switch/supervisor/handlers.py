"""Maps each type of control request to its handler, which replies now or later, or raises SwitchError to refuse."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, TypeVar

from appswitch import __version__
from appswitch.control import capabilities, requests
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.features.apps.supervisor import app_query
from appswitch.features.containers.supervisor import containers
from appswitch.features.kubernetes.agent_requests import NodeAgent
from appswitch.features.secure.supervisor import reservations_query
from appswitch.linux.process import priority
from appswitch.router import membership, other_hosts
from appswitch.switch.queries import history, queries, traffic
from appswitch.switch.queries.view import View
from appswitch.switch.settings.effective import Settings, actual_socket
from appswitch.switch.supervisor.children.api_sockets import ApiSockets
from appswitch.switch.supervisor.children.query_processes import QueryProcesses
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.policy import PolicyUpdates
from appswitch.switch.supervisor.programs.draining import Draining
from appswitch.switch.supervisor.programs.launch_requests import LaunchRequests
from appswitch.switch.supervisor.programs.programs import Programs
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.upgrade import Upgrader
from appswitch.table.store import Table

R = TypeVar("R", bound=ControlRequest)
HandlerTable = dict[type[ControlRequest], Callable[[ControlClient, Any], None]]


def handler_table(
    context: SupervisorContext,
    view: Callable[[], View],
    *,
    api: ApiSockets,
    cluster: Cluster,
    draining: Draining,
    node_agent: NodeAgent,
    policy: PolicyUpdates,
    programs: Programs,
    shutdown: Shutdown,
) -> HandlerTable:
    """Build the table. `view` returns a snapshot of the supervisor's state."""
    handlers: HandlerTable = {}
    launches, processes = LaunchRequests(context, programs), QueryProcesses(context.control, view, context.forks)

    def on(kind: type[R], handler: Callable[[ControlClient, R], None]) -> None:
        handlers[kind] = handler

    # Three variants of `on` that run `answer` in a forked process, and send its result. They differ in its arguments.
    def forked(kind: type[R], answer: Callable[[View, R], object]) -> None:
        on(kind, lambda client, request: processes.ask(client, request, lambda view: answer(view, request)))

    def query(kind: type[R], answer: Callable[[View, Table, R], object]) -> None:
        forked(kind, lambda view, request: _read_table(answer, view, request))

    def listing(kind: type[R], answer: Callable[[View, Table], object]) -> None:
        query(kind, lambda view, table, _: answer(view, table))

    on(requests.GetCapabilities, partial(_send_capabilities, context))
    on(requests.RegisterProgram, programs.register)
    on(requests.AttachDescriptors, programs.attach)
    on(requests.CheckLaunch, launches.check)
    on(requests.DescribeVeth, launches.describe_veth)
    on(requests.Launch, launches.register)
    on(requests.ServeContainer, partial(containers.serve_runtime, context, programs.engine_namespaces))
    on(requests.ReportKubernetes, node_agent.handle)
    on(requests.Drain, draining.handle)
    on(requests.ChangeTags, programs.tagging.handle)
    on(requests.OpenPort, programs.open_requests.handle)
    on(requests.SetFocus, programs.focus.handle)
    on(requests.ReserveNames, programs.focus.reserve_names)
    on(requests.SyncSettings, partial(_sync_settings, context, cluster))
    on(requests.ServeMetrics, api.add_metrics)
    on(requests.StopSwitch, shutdown.down)
    on(requests.UpgradeSwitch, Upgrader(context, shutdown).handle)
    on(requests.JoinCluster, cluster.join)
    on(requests.LeaveCluster, cluster.leave)
    on(requests.GetToken, cluster.send_token)
    on(requests.ManageKeys, cluster.manage_keys)
    on(requests.ManageTrust, cluster.manage_trust)
    on(requests.ReleaseReservations, cluster.release_reservations)

    # These may be slow, so each runs in a process of its own, and returns its result.
    forked(requests.ManagePolicy, policy.answer)
    forked(requests.GetTrustStatus, lambda view, _: _trust_status(view, cluster.membership_path))
    forked(requests.ForgetPorts, app_query.forget_ports)
    listing(requests.GetStatus, queries.status)
    listing(requests.ListServices, queries.services)
    listing(requests.ListMembers, queries.members)
    listing(requests.ListReservations, reservations_query.reservations)
    listing(requests.ListDenials, queries.denials)
    listing(requests.GetFlowTotals, traffic.flow_totals)
    query(requests.ListPrograms, queries.ps)
    query(requests.Inspect, queries.inspect)
    query(requests.ResolveTarget, queries.resolve)
    query(requests.ListFlows, history.flows)
    query(requests.ListEvents, history.events)
    query(requests.GetTraffic, traffic.traffic)
    query(requests.GetApp, app_query.application)
    query(
        requests.AskHosts,
        lambda view, table, request: other_hosts.forward(view.run_dir, table, view.caller_uid, request),
    )
    query(requests.FindHosts, lambda _, table, request: other_hosts.running(table, request.name))
    return handlers


def _read_table(answer: Callable[[View, Table, R], object], view: View, request: R) -> object:
    priority.reset_priority()
    with closing(Table(view.run_dir.table, readonly=True)) as table:  # closing it frees a reader slot
        return answer(view, table, request)


def _send_capabilities(context: SupervisorContext, client: ControlClient, _: requests.GetCapabilities) -> None:
    result = {"version": __version__, "capabilities": capabilities.CURRENT}
    context.control.reply(client, {"ok": True, "result": result})


def _sync_settings(
    context: SupervisorContext, cluster: Cluster, client: ControlClient, request: requests.SyncSettings
) -> None:
    """Reply with the effective settings and the saved options, for `up` to compare. Save any new `options` first."""
    stored = context.keeper.stored
    if request.options is not None:
        if not client.is_owner_or_root:
            raise SwitchError("only the switch's owner and root can change its settings")
        options = membership.saved_options(request.options)
        context.keeper.put("settings", stored["settings"].document | {"options": options})
        cluster.save_host_state()
    document = stored["settings"].document
    settings = Settings.of(document).with_value(Settings.log_level, logging.getLevelName(document["level"]).lower())
    if "metrics" in stored:
        settings = settings.with_value(Settings.metrics, stored["metrics"].document["address"])
    result = {
        "values": settings.comparable() | actual_socket(context.run_dir),
        "options": document.get("options"),  # None if an older version has started the switch
        "cluster": cluster.summary(),
    }
    context.control.reply(client, {"ok": True, "result": result})


def _trust_status(view: View, membership_path: str) -> object:
    from appswitch.features.secure.supervisor import (
        trust_query,  # imported in the query's process, because it loads X.509
    )

    return trust_query.status(view.run_dir, membership_path, view.cluster)
