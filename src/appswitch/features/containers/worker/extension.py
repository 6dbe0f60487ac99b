"""Gives each container's program the network that its engine has made for it."""

from appswitch.control.channel.messages import AttachProgram
from appswitch.features.containers.worker.engine_network import EngineNetwork
from appswitch.model.containers.container import NOBODY
from appswitch.trap.extension import ProgramFeature, WorkerExtension
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker


class ContainerNetworks(WorkerExtension):
    """The worker extension of containers. All that follows the attachment is done by `EngineNetwork`."""

    provides = ProgramFeature.CONTAINERS

    def __init__(self, worker: Worker, _supervisor: SupervisorLink) -> None:
        self._worker = worker

    def attach(self, program: TrappedProgram, message: AttachProgram) -> None:
        if message.container is None:
            return
        assert message.engine is not None
        program.network = EngineNetwork(self._worker, program.number, message.container, message.engine)
        program.container = message.container
        program.acting_uid = NOBODY
        # An exec, or a pod's next container, runs in the namespace of an earlier program.
        containers = (other for other in self._worker.programs.values() if other.container is not None)
        if sibling := next((other for other in containers if other.owns(program.diag)), None):
            program.join(sibling)
