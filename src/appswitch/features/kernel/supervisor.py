"""Serves programs of `--generator kernel`, whose connections BPF programs on their cgroup (*hooks*) decide.

The *compiler* is the child process that writes the service table's decisions into the hooks' BPF maps. All such
programs hold descriptors of the same hooks, so these stay loaded until the last program exits.
"""

import itertools
import os
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import NoReturn

from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.control.errors import SwitchError
from appswitch.features.kernel import hooks
from appswitch.features.kernel.launch import network_files
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.sockets.view import view
from appswitch.model.cluster.node import LocalNode
from appswitch.model.identity import Refusal
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.extension import ProgramControl, SupervisorExtension
from appswitch.table import compiled
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from appswitch.trap.extension import ProgramFeature
from appswitch.trap.inspection.namespaces import is_in_switch_namespace
from appswitch.trap.options import DENY, KERNEL

#: The first delay in seconds, and the number of tries. A process leaves its cgroup a moment after its seccomp filter.
_REMOVAL_PAUSE = 0.01
_REMOVAL_TRIES = 10


def _check(entry: ProgramEntry, client_uid: int) -> None:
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


class KernelPrograms(SupervisorExtension):
    """Attaches the hooks to programs, and runs the compiler for as long as one of them needs it."""

    provides = ProgramFeature.KERNEL_GENERATOR

    def __init__(self, context: SupervisorContext, programs: ProgramControl) -> None:
        self._spare_hooks = programs.spare_hooks
        self._run_dir = context.run_dir
        self._registry = context.registry
        self._loop = context.loop
        self._children = context.children
        self._compiler = Child("compiler", "appswitch-bpf", self._run_compiler)
        self.child = self._compiler
        self._numbers = itertools.count()
        #: The callbacks of `when_applied`, by the number of their request to the compiler.
        self._waiting: dict[int, Callable[[], object]] = {}

    def _hooks(self) -> list[int]:
        """Return the hooks in use, which all programs share."""
        return next((each.fds["hooks"] for each in self._registry.attached() if each.fds.get("hooks")), [])

    def _is_wanted(self) -> bool:
        """Return whether a running program needs the compiler."""
        return bool(self._hooks())

    def admit(self, entry: ProgramEntry, client_uid: int) -> list[str]:
        _check(entry, client_uid)
        return []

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
        fds["hooks"] = hook_fds
        fds["tcp_tables"] = network_files.open_tcp_tables(entry.pid)

    def delays_start(self, entry: ProgramEntry) -> bool:
        return "hooks" in entry.fds

    def start(self, *, is_takeover: bool) -> None:
        self._start_if_wanted()

    def _start_if_wanted(self) -> None:
        if not self._is_wanted():
            self._clean_up()
        elif not self._compiler.alive:
            self._children.start(self._compiler)

    def _run_compiler(self, channel: socket.socket) -> NoReturn:
        os.umask(0o022)  # cached bytecode must be readable by every user
        from appswitch.features.kernel.compiler.compiler import Compiler  # must load under that umask

        os.umask(0o077)
        counters = Counters(f"{self._run_dir.stats}/compiler")
        registry = self._registry
        Compiler(channel, Table(self._run_dir.table), counters, str(registry.network), registry.outside_addresses).run()

    def on_child_start(self, node: LocalNode) -> None:
        self._children.send(self._compiler, messages.StartCompiler(self._hooks(), node))
        for number in self._waiting:
            self._children.send(self._compiler, messages.Compile(number))

    def when_applied(self, then: Callable[[], object]) -> None:
        """Call `then` when the BPF maps match the current table, or at once if no program uses them."""
        if not self._is_wanted():
            then()
            return
        self._start_if_wanted()
        self._waiting[number := next(self._numbers)] = then
        self._children.send(self._compiler, messages.Compile(number))

    def on_message(self, child: Child, message: Message) -> None:
        if isinstance(message, messages.Compiled):
            self._on_compiled(message.request)

    def _on_compiled(self, number: int) -> None:
        self._waiting.pop(number, lambda: None)()

    def release(self, entry: ProgramEntry) -> None:
        """Remove the cgroup of an exited program, and stop the compiler if no program needs it."""
        for group in entry.fds.pop("cgroup", ()):  # one with `--generator kernel`, otherwise none
            self._remove_cgroup(group, _REMOVAL_TRIES)
            if self._is_wanted():
                return
            if self._compiler.alive:
                self._children.retire(self._compiler)
            else:  # cancel its pending restart
                self._children.dismiss(self._compiler)
                self._clean_up()

    def on_child_exit(self) -> bool:
        """Handle the compiler's exit, and return whether to restart it."""
        if not self._is_wanted():
            self._clean_up()
        return self._is_wanted()

    def _clean_up(self) -> None:
        """Withdraw the records of BPF-guarded listeners (`GATES`) and the maps' version, and release all waiters."""
        if compiled.read(self._run_dir.table) is not None:
            with suppress(OSError), closing(Table(self._run_dir.table)) as table:
                for record in table.records.of_kind(compiled.GATES):
                    if not record.host:
                        table.records.put(compiled.GATES, record.key, None)
            compiled.remove(self._run_dir.table)
        for number in list(self._waiting):
            self._on_compiled(number)

    def _remove_cgroup(self, group: int, tries: int) -> None:
        if program_cgroup.remove(group) or not tries:
            self._loop.close_later([group])
        else:
            pause = _REMOVAL_PAUSE * 2 ** (_REMOVAL_TRIES - tries)
            self._loop.call_later(pause, partial(self._remove_cgroup, group, tries - 1))
