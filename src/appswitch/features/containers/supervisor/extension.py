"""Attaches containers to the supervisor."""

from functools import partial

from appswitch.control.requests import ChangeLocalServices, ServeContainer
from appswitch.features.containers.supervisor import containers, lost_containers
from appswitch.features.containers.supervisor.engine_namespaces import NamespaceTracker
from appswitch.features.containers.supervisor.local_services import LocalServices
from appswitch.switch import unserved_programs
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import ProgramControl, SupervisorExtension
from appswitch.table.store import Table
from appswitch.trap.extension import ProgramFeature


class Containers(SupervisorExtension):
    """Serves the OCI runtime, tracks the engines' namespaces, and restarts containers that have lost their switch."""

    provides = ProgramFeature.CONTAINERS

    def __init__(self, context: SupervisorContext, programs: ProgramControl) -> None:
        self._context = context
        self.namespaces = NamespaceTracker(context, programs)

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        dispatcher.on(ServeContainer, partial(containers.serve_runtime, self._context, self.namespaces))
        self._local_services = LocalServices(self._context, membership_path)
        dispatcher.on(ChangeLocalServices, self._local_services.handle)

    def resume_programs(self) -> None:
        containers.resume_guard(self._context.run_dir, self._context.registry.attached())

    def sync_table(self, table: Table) -> None:
        self.namespaces.update_all(table)

    def on_adopted(self, namespaces: set[int]) -> None:
        lost_containers.kill(self._context, unserved_programs.give_up_containers(self._context.run_dir, namespaces))

    def start(self, *, is_takeover: bool) -> None:
        self._local_services.restore()
        if is_takeover:
            lost_containers.resume(self._context)
        lost_containers.restart_missed(self._context)

    def admit(self, entry: ProgramEntry, client_uid: int) -> list[str]:
        return self.namespaces.complete(entry)

    def update_table(self, table: Table, entry: ProgramEntry) -> None:
        self.namespaces.update_for(table, entry)

    def on_retagged(self, entries: list[ProgramEntry]) -> None:
        self.namespaces.retagged(entries)
