"""Attaches applications, and the ports that they open for a browser, to the supervisor."""

from functools import partial

from appswitch.control import requests
from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.features.apps.supervisor import app_query, runner_request
from appswitch.features.apps.supervisor.focus import Focus
from appswitch.features.apps.supervisor.open_request import OpenRequests
from appswitch.features.apps.supervisor.part_hosts import PartHosts
from appswitch.features.sandbox.supervisor.extension import Sandboxes
from appswitch.model.options.exposure import Exposure
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import ProgramControl, SupervisorExtension
from appswitch.trap.extension import ProgramFeature


class Applications(SupervisorExtension):
    """Answers the requests of `appswitch app`, and moves the host's ports to the copy that has the focus."""

    provides = ProgramFeature.OPENED_PORTS

    def __init__(self, context: SupervisorContext, programs: ProgramControl, sandboxes: Sandboxes) -> None:
        self._part_hosts = PartHosts(context)
        self._focus = Focus(context, programs.save)
        sandboxes.on(requests.ConnectToRunner, partial(runner_request.handle, context))
        self._open_requests = OpenRequests(context, programs.save, programs.remove, self._focus)

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        self._part_hosts.membership_path = membership_path
        dispatcher.on(requests.GetPartHosts, self._part_hosts.describe)
        dispatcher.on(requests.CheckPartClaims, self._part_hosts.check_claims)
        dispatcher.on(requests.AssignSingletons, self._part_hosts.assign)
        dispatcher.on(requests.OpenPort, self._open_requests.handle)
        dispatcher.on(requests.ClosePort, self._open_requests.close)
        dispatcher.on(requests.ReportPartPorts, self._focus.report_part_ports)
        dispatcher.on(requests.SetFocus, self._focus.handle)
        dispatcher.on(requests.InheritRank, self._focus.inherit_rank)
        dispatcher.on(requests.ReserveNames, self._focus.reserve_names)
        dispatcher.on(requests.ReportCheckouts, self._focus.report_checkouts)
        dispatcher.forked(requests.ForgetPorts, app_query.forget_ports)
        dispatcher.forked(requests.CheckNamespace, app_query.is_unconfined)
        dispatcher.small_query(requests.GetApp, app_query.application, app_query.is_small)

    def start(self, *, is_takeover: bool) -> None:
        self._focus.open()
        self._part_hosts.open()

    def admit(self, entry: ProgramEntry, client_uid: int) -> list[str]:
        self._focus.idle_ports.give_up(place for item in entry.declared_ports for place in item.places())
        return self._focus.check_url(entry) if entry.options.open else []

    def withheld_ports(self, entry: ProgramEntry) -> dict[Exposure, str]:
        return self._focus.withheld(entry)

    def on_programs_changed(self, entries: list[ProgramEntry]) -> None:
        self._focus.on_change(entries)
        self._part_hosts.on_programs_changed(entries)

    def on_worker_start(self, worker: Child) -> None:
        self._focus.idle_ports.on_worker_start(worker)

    def on_message(self, child: Child, message: Message) -> None:
        if isinstance(message, messages.Synchronized):
            self._focus.barrier.on_answer(child, message.request)
        elif isinstance(message, messages.Listening):
            self._focus.update()
            self._focus.program_ports.on_listening(child, message)
        elif isinstance(message, messages.PageUsesLocalhost):
            self._focus.on_page_request(message)
