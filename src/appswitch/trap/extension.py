"""The interface by which a feature takes part in a worker. `appswitch.assembly` lists the implementations.

The worker calls its extensions in the order of that list, when programs and their listeners come and go. Calls such as
connect() and accept() never pass through them. An extension changes those for one program by giving it other
`handlers`, or another network (`network.ProgramNetwork`). One may also take connects to loopback, as
`Decisions.localhost_urls`, or to its own listeners, as `Worker.gate_dialer`.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum
from typing import Any, ClassVar

from appswitch.control.channel.codec import Message
from appswitch.control.channel.messages import AttachProgram
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.options.exposure import PublishedSocket
from appswitch.trap.options import KERNEL, ProgramOptions
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Handler, Worker


class ProgramFeature(Enum):
    """What a program can need beyond the worker's core. The values appear in the log."""

    CONTAINERS = "containers"
    KERNEL_GENERATOR = "the kernel generator"
    OPENED_PORTS = "opened ports"
    SANDBOXES = "sandboxes"


def needed_by(message: AttachProgram, options: ProgramOptions) -> set[ProgramFeature]:
    """Return the features without which a program must not be served."""
    is_needed = {
        ProgramFeature.CONTAINERS: message.container is not None,
        ProgramFeature.KERNEL_GENERATOR: options.generator == KERNEL,
        ProgramFeature.OPENED_PORTS: options.forward or any(place.by_host for place in message.places),
    }
    return {feature for feature, needed in is_needed.items() if needed}


class WorkerExtension:
    """One feature's part of one worker. Each method is called for every program, and does nothing by default."""

    provides: ClassVar[ProgramFeature]

    # attaching --------------------------------------------------------------------------------------

    def attach(self, program: TrappedProgram, message: AttachProgram) -> None:
        """Take ownership of the feature's descriptors in `message`. Called before the worker lists the program."""

    def handlers(self, program: TrappedProgram) -> Mapping[int, Handler] | None:
        """Return the handlers of an attached program by system call number, or None for the usual ones."""
        return None

    def on_message(self, message: Message) -> None:
        """Handle a message from the supervisor, if it is one of the feature's."""

    # ports and listeners ----------------------------------------------------------------------------

    def open_ports(self, program: TrappedProgram, ports: dict[PublishedSocket, int]) -> None:
        """Remove the ports of the host that the feature serves from `ports`, and take ownership of their sockets."""

    def close_ports(self, number: int, endpoints: Collection[PublishedSocket]) -> None:
        """Release ports of the host that a running program has lost to another."""

    def delay_listen(self, program: TrappedProgram, call: Call) -> bool:
        """Return True to answer a successful listen() later, because some clients cannot reach the listener yet."""
        return False

    def is_program_listener(self, inode: int) -> bool:
        """Return whether a listener on the machine's localhost is a program's. Called once for each. Raises OSError."""
        return False

    def release_listener(self, cookie: int) -> None:
        """Stop serving a listener, and leave it open: the supervisor is about to pass it to another program."""

    # saving and recovering --------------------------------------------------------------------------

    def save(self) -> Iterable[tuple[int, int, list[Any]]]:
        """Return the clients that it has accepted, but not routed yet. Called when the worker exits in order.

        Each is a program's number or NOBODY, a descriptor, and details as JSON values, which the program's next worker
        passes to `resume`. Without that program, the first worker does.
        """
        return ()

    def stop_routing(self) -> None:
        """Let its clients wait for particular listeners. Called before `save` if no worker will route them."""

    def resume(self, fd: int, details: list[Any]) -> bool:
        """Take ownership of a client that the previous worker has saved. Return False if it is not the feature's."""
        return False

    def recover(self, program: TrappedProgram, stored: dict[str, list[int]]) -> None:
        """Remove the feature's descriptors from those that a previous worker or program has `stored`, and own them.

        Called before the worker recovers the program's listeners from the rest.
        """

    def listeners_recovered(self, program: TrappedProgram) -> None:
        """Finish what `recover` has begun, now that the worker has the program's listeners."""

    # detaching --------------------------------------------------------------------------------------

    def detach(self, program: TrappedProgram) -> None:
        """Release what it holds for a program that has exited. Called before the worker drops its listeners."""


#: Creates an extension in a new worker process.
NewExtension = Callable[[Worker, SupervisorLink], WorkerExtension]
