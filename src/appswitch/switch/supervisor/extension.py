"""The interface by which a feature takes part in the supervisor. `appswitch.assembly` lists the implementations.

The supervisor calls its extensions in the order of that list. The methods below are in the order of a switch's life:
it starts, programs come and go, and an extension's own child process, if it has one, starts and exits.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

from appswitch.control.channel.codec import Message
from appswitch.model.cluster.node import LocalNode
from appswitch.model.identity import Tags
from appswitch.model.options.exposure import Exposure
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.table.store import Table
from appswitch.trap.extension import ProgramFeature


@dataclass(frozen=True, slots=True)
class ProgramControl:
    """What an extension may ask of the supervisor's programs."""

    #: Stores a program's entry for the next supervisor.
    save: Callable[[ProgramEntry], None]
    #: Removes programs that have exited, without waiting for the kernel's notification.
    remove: Callable[[list[ProgramEntry]], None]
    #: Gives a program, its worker and the relay the tags that are already in the table.
    set_tags: Callable[[ProgramEntry, Tags], object]
    #: Returns the BPF descriptors of listeners that have outlived their programs, if there are any.
    spare_hooks: Callable[[], list[int]]


class SupervisorExtension:
    """One feature's part of the supervisor. Each method is called for every program, and does nothing by default."""

    #: A program that needs a feature is refused unless an extension provides it.
    provides: ClassVar[ProgramFeature | None] = None
    #: A process that the supervisor restarts and stops like its own children. The extension starts it.
    child: Child | None = None

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        """Add the handlers of the feature's control requests. The host's saved state is beside `membership_path`."""

    # The start of a supervisor

    def resume_programs(self) -> None:
        """Continue with the programs that the registry has restored, after a restart or an adoption."""

    def resume(self) -> None:
        """Continue with the previous supervisor's state. The workers run, but `sync_table` is still to come."""

    def sync_table(self, table: Table) -> None:
        """Make the feature's rows match the restored programs. Raises OSError."""

    def on_adopted(self, namespaces: set[int]) -> None:
        """Handle the first start of a switch, which has adopted the programs in these network namespaces."""

    def start(self, *, is_takeover: bool) -> None:
        """Start the feature's own work. The table lists all programs by now."""

    # The life of a program

    def admit(self, entry: ProgramEntry, client_uid: int) -> list[str]:
        """Complete a new program's identity before the policy checks it, and return warnings. Raises Refusal."""
        return []

    def withheld_ports(self, entry: ProgramEntry) -> dict[Exposure, str]:
        """Return the ports of `--expose` that a new program must start without, each with a warning."""
        return {}

    def attach(self, entry: ProgramEntry, fds: dict[str, list[int]]) -> None:
        """Check the descriptors that a program has sent, and add the feature's own. Raises SwitchError."""

    def delays_start(self, entry: ProgramEntry) -> bool:
        """Return whether an attached program may only start once `when_applied` has called back."""
        return False

    def when_applied(self, then: Callable[[], object]) -> None:
        """Call `then` when the feature enforces what the table says now."""
        then()

    def update_table(self, table: Table, entry: ProgramEntry) -> None:
        """Update the feature's rows for a program that has attached or exited. Raises OSError."""

    def on_programs_changed(self, entries: list[ProgramEntry]) -> None:
        """Handle programs that have attached or exited, once the table says so."""

    def on_retagged(self, entries: list[ProgramEntry]) -> None:
        """Handle programs whose tags a user has changed."""

    def release(self, entry: ProgramEntry) -> None:
        """Release what `attach` has created for an exited program. The supervisor closes its remaining descriptors."""

    # Children

    def on_worker_start(self, worker: Child) -> None:
        """Send a new worker what the feature has for it, apart from its programs."""

    def on_child_start(self, node: LocalNode) -> None:
        """Send the first messages to the extension's `child`. `node` is this host's place in its cluster."""

    def on_child_exit(self) -> bool:
        """Handle the exit of the extension's `child`, and return whether to restart it."""
        return False

    def on_message(self, child: Child, message: Message) -> None:
        """Handle a message from a worker or an extension's child, if it is one of the feature's."""


NewExtensions = Callable[[SupervisorContext, ProgramControl], Sequence[SupervisorExtension]]


def when_all_applied(extensions: Sequence[SupervisorExtension], then: Callable[[], object]) -> None:
    """Call `then` when each of these extensions enforces what the table says."""
    if extensions:
        extensions[0].when_applied(partial(when_all_applied, extensions[1:], then))
    else:
        then()
