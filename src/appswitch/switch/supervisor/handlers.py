"""Lists the control requests that the core answers, each with its handler. Extensions add their own."""

import logging
from functools import partial

from appswitch import __version__
from appswitch.cluster.router import membership, other_hosts
from appswitch.control import requests
from appswitch.control.errors import SwitchError
from appswitch.linux.syscalls import seccomp
from appswitch.switch.queries import history, queries, reservations, traffic
from appswitch.switch.queries.view import View
from appswitch.switch.settings.effective import Settings, actual_socket
from appswitch.switch.supervisor.children.api_sockets import ApiSockets
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.health import HealthCheck
from appswitch.switch.supervisor.policy import PolicyUpdates
from appswitch.switch.supervisor.programs import allow_lists
from appswitch.switch.supervisor.programs.draining import Draining
from appswitch.switch.supervisor.programs.launch_requests import LaunchRequests
from appswitch.switch.supervisor.programs.programs import Programs
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.upgrade import Upgrader
from appswitch.util import previous_release, release
lazy from appswitch.switch.faults.requests import answer


def add_core_handlers(
    dispatcher: Dispatcher,
    context: SupervisorContext,
    *,
    api: ApiSockets,
    cluster: Cluster,
    draining: Draining,
    health: HealthCheck,
    policy: PolicyUpdates,
    programs: Programs,
    shutdown: Shutdown,
) -> None:
    """Add the handler of each request that belongs to no feature."""
    launches = LaunchRequests(context, programs)
    dispatcher.on(requests.GetRelease, partial(_send_release, context))
    dispatcher.on(requests.GetHealth, partial(_send_health, context, health))
    dispatcher.on(requests.RegisterProgram, programs.register)
    dispatcher.on(requests.AttachDescriptors, programs.attach)
    dispatcher.on(requests.CheckLaunch, launches.check)
    dispatcher.on(requests.DescribeVeth, launches.describe_veth)
    dispatcher.on(requests.Launch, launches.register)
    dispatcher.on(requests.Drain, draining.handle)
    dispatcher.on(requests.ChangeTags, programs.tagging.handle)
    dispatcher.on(requests.AdmitDebugger, programs.debugging.handle)
    dispatcher.on(requests.ChangeAllowLists, programs.allow_lists.handle)
    dispatcher.on(requests.SetOutsideAccess, programs.allow_lists.set_access)
    dispatcher.on(requests.SyncSettings, partial(_sync_settings, context, cluster))
    dispatcher.on(requests.ServeMetrics, api.add_metrics)
    dispatcher.on(requests.StopSwitch, shutdown.down)
    dispatcher.on(requests.UpgradeSwitch, Upgrader(context, shutdown).handle)
    dispatcher.on(requests.JoinCluster, cluster.join)
    dispatcher.on(requests.LeaveCluster, cluster.leave)
    dispatcher.on(requests.GetToken, cluster.send_token)
    dispatcher.on(requests.ManageKeys, cluster.manage_keys)
    dispatcher.on(requests.ManageTrust, cluster.manage_trust)
    dispatcher.on(requests.ReleaseReservations, cluster.release_reservations)
    dispatcher.on(requests.ReleaseHolds, programs.holds.release)
    dispatcher.on(requests.GiveUpNames, programs.give_up_names)

    # These may be slow, so each runs in a process of its own, and returns its result.
    dispatcher.forked(requests.ManagePolicy, policy.answer)
    dispatcher.forked(requests.AddFault, _answer_about_faults)
    dispatcher.forked(requests.ListFaults, _answer_about_faults)
    dispatcher.forked(requests.ClearFaults, _answer_about_faults)
    dispatcher.listing(requests.GetStatus, queries.status)
    dispatcher.listing(requests.ListServices, queries.services)
    dispatcher.listing(requests.ListMembers, queries.members)
    dispatcher.listing(requests.ListDenials, queries.denials)
    dispatcher.listing(requests.ListReservations, reservations.reservations)
    dispatcher.listing(requests.GetFlowTotals, traffic.flow_totals)
    dispatcher.query(requests.ListPrograms, queries.ps)
    dispatcher.query(requests.GetAllowLists, allow_lists.show)
    dispatcher.query(requests.Inspect, queries.inspect)
    dispatcher.query(requests.ResolveTarget, queries.resolve)
    dispatcher.query(requests.ListFlows, history.flows)
    dispatcher.query(requests.ListEvents, history.events)
    dispatcher.query(requests.GetTraffic, traffic.traffic)
    dispatcher.query(
        requests.AskHosts,
        lambda view, table, request: other_hosts.forward(view.run_dir, table, view.caller_uid, request),
    )
    dispatcher.query(requests.FindHosts, lambda _, table, request: other_hosts.running(table, request.name))

    dispatcher.measure_before(requests.GetHealth, requests.GetStatus, requests.ListMembers)


def _answer_about_faults(view: View, request: requests.AddFault | requests.ListFaults | requests.ClearFaults) -> object:

    return answer(view, request)


def _send_release(context: SupervisorContext, client: ControlClient, _: requests.GetRelease) -> None:
    result = {"version": __version__, "release": release.NUMBER, "capabilities": previous_release.CAPABILITIES}
    # A container's runtime needs the flags before it registers the program.
    context.control.reply(client, {"ok": True, "result": result, "wait_flags": seccomp.wait_flags()})


def _send_health(context: SupervisorContext, health: HealthCheck, client: ControlClient, _: requests.GetHealth) -> None:
    context.control.finish(client, {"ok": True, "result": health.result.document()})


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
        "options": document.get("options", {}),
        "cluster": cluster.summary(),
    }
    context.control.reply(client, {"ok": True, "result": result})
