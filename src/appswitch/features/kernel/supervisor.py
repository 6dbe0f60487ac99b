"""Serves programs of `--generator kernel`, whose connections BPF programs on their cgroup (*hooks*) decide.

The *compiler* is the child process that writes the service table's decisions into the hooks' BPF maps. All such
programs hold descriptors of the same hooks, so these stay loaded until the last program exits.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from appswitch.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.features.kernel import hooks
from appswitch.features.kernel.launch import network_files
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.sockets.view import view
from appswitch.model.cluster.node import LocalNode
from appswitch.model.identity import Refusal
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table import compiled
from appswitch.table.store import Table
from appswitch.trap.inspection.namespaces import is_in_switch_namespace
from appswitch.trap.options import DENY, KERNEL

#: The first delay in seconds, and the number of tries. A process leaves its cgroup a moment after its seccomp filter.
_REMOVAL_PAUSE, _REMOVAL_TRIES = 0.01, 10


def check(entry: ProgramEntry, client_uid: int) -> None:
    """Raises Refusal if this program cannot use the kernel generator. `program_request` has checked its options."""
    if entry.options.generator != KERNEL:
        return
    if os.geteuid() != 0:
        raise Refusal("--generator kernel needs root's switch: run it with sudo, or leave the option out")
    if client_uid != 0:
        raise Refusal(
            "only root can use --generator kernel, because it confines less: run it with sudo and --user, or leave "
            "the option out"
        )
    if entry.options.egress == DENY:
        raise Refusal(
            "--generator kernel cannot guarantee this switch's --egress deny, because the program keeps the host's "
            "network: add --egress allow and restrict it by policy, or leave the option out"
        )


class KernelPrograms:
    def __init__(self, context: SupervisorContext, spare_hooks: Callable[[], list[int]]) -> None:
        """`spare_hooks` returns the hooks of listeners that have outlived their programs, if there are any."""
        self._spare_hooks = spare_hooks
        self._run_dir, self._registry, self._loop = context.run_dir, context.registry, context.loop
        self._children, self._compiler = context.children, context.roles.compiler
        self._numbers = itertools.count()
        #: The callbacks of `when_compiled`, by the number of their request to the compiler.
        self._waiting: dict[int, Callable[[], object]] = {}

    def _hooks(self) -> list[int]:
        """Return the newest hooks in use. Those of a released version have fewer maps."""
        return max((each.fds.get("hooks", []) for each in self._registry.attached()), key=len, default=[])

    def is_wanted(self) -> bool:
        """Return whether a running program needs the compiler."""
        return bool(self._hooks())

    def attach(self, entry: ProgramEntry, fds: dict[str, list[int]]) -> None:
        """Attach the hooks to a program's cgroup, and add their descriptors to `fds`. Raises SwitchError on failure."""
        uses_hooks = entry.options.generator == KERNEL
        count = 1 if uses_hooks else 0
        has_right_counts = len(fds["cgroup"]) == len(fds["fallback"]) == count
        if not has_right_counts or not all(map(program_cgroup.is_group, fds["cgroup"])):
            raise SwitchError("the program's descriptors are malformed: use the same version of both")
        if not uses_hooks:
            return
        if not is_in_switch_namespace(view(fds["fallback"][0])):  # a TCP socket that the program has created
            raise SwitchError(
                "--generator kernel needs the switch's network namespace, and this process is in another (in a systemd "
                "unit, PrivateNetwork=): start it there, or leave the option out"
            )
        hook_fds: list[int] = []
        try:
            hook_fds.extend(hooks.load(self._hooks() or self._spare_hooks()))
            hooks.Hooks(hook_fds).attach(fds["cgroup"][0], entry.number, entry.identity, view(fds["fallback"][0]))
        except OSError as error:
            self._loop.close_later(hook_fds)
            if isinstance(error, hooks.HookConflict):
                raise SwitchError(f"the kernel generator is not available, because {error.strerror}") from None
            raise SwitchError(
                f"the kernel generator is not available ({error.strerror}): see `appswitch doctor`, or leave "
                "--generator kernel out"
            ) from None
        fds["hooks"], fds["tcp_tables"] = hook_fds, network_files.open_tcp_tables(f"/proc/{entry.pid}/root")

    def start_if_wanted(self) -> None:
        if not self.is_wanted():
            self._clean_up()
        elif not self._compiler.alive:
            self._children.start(self._compiler)

    def on_compiler_start(self, node: LocalNode) -> None:
        self._children.send(self._compiler, messages.StartCompiler(self._hooks(), node))
        for number in self._waiting:
            self._children.send(self._compiler, messages.Compile(number))

    def when_compiled(self, then: Callable[[], object]) -> None:
        """Call `then` when the BPF maps match the current table, or at once if no program uses them."""
        if not self.is_wanted():
            then()
            return
        self.start_if_wanted()
        self._waiting[number := next(self._numbers)] = then
        self._children.send(self._compiler, messages.Compile(number))

    def on_compiled(self, number: int) -> None:
        self._waiting.pop(number, lambda: None)()

    def on_program_exit(self, entry: ProgramEntry) -> None:
        """Remove the cgroup of an exited program, and stop the compiler if no program needs it."""
        for group in entry.fds.pop("cgroup", ()):  # one with `--generator kernel`, otherwise none
            self._remove_cgroup(group, _REMOVAL_TRIES)
            if self.is_wanted():
                return
            if self._compiler.alive:
                self._children.retire(self._compiler)
            else:  # cancel its pending restart
                self._children.dismiss(self._compiler)
                self._clean_up()

    def on_compiler_exit(self) -> bool:
        """Handle the compiler's exit, and return whether to restart it."""
        if not self.is_wanted():
            self._clean_up()
        return self.is_wanted()

    def _clean_up(self) -> None:
        """Withdraw the records of BPF-guarded listeners (`GATES`) and the maps' version, and release all waiters."""
        if compiled.read(self._run_dir.table) is not None:
            with suppress(OSError), closing(Table(self._run_dir.table)) as table:
                for record in table.records.of_kind(compiled.GATES):
                    if not record.host:
                        table.records.put(compiled.GATES, record.key, None)
            compiled.remove(self._run_dir.table)
        for number in list(self._waiting):
            self.on_compiled(number)

    def _remove_cgroup(self, group: int, tries: int) -> None:
        if program_cgroup.remove(group) or not tries:
            self._loop.close_later([group])
        else:
            pause = _REMOVAL_PAUSE * 2 ** (_REMOVAL_TRIES - tries)
            self._loop.call_later(pause, partial(self._remove_cgroup, group, tries - 1))
