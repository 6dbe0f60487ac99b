"""Moves a listener of `--generator kernel` to its successor, in the maps of the BPF programs (*hooks*).

Such a listener is a TCP socket of the host, and has a *gate* in those maps for as long as it listens.
"""

from collections.abc import Sequence
from contextlib import suppress

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.layout import SocketState
from appswitch.features.kernel.worker import inbound
from appswitch.linux.sockets import sock_diag
from appswitch.model.service import Service
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.listeners.listener_sockets import Holder, KernelListenerHooks, borrowed, holders


class KernelListeners(KernelListenerHooks):
    def inodes(self, rows: Sequence[Service], hook_fds: Sequence[int]) -> dict[int, int]:
        hooks = Hooks(hook_fds)
        cookies = {row.instance: row.cookie for row in rows}
        ports = {port: cookies[gate.instance] for port, gate in hooks.gates().items() if gate.instance in cookies}
        if not ports:
            return {}
        return {
            ports[state.real_port]: inode
            for inode, state in _states(hooks)
            if state.role == layout.LISTENER and state.real_port in ports
        }

    def stored_keys(self, cookie: int) -> list[str]:
        return [inbound.key_of(cookie)]

    def assign_listener(self, holder: Holder, instance: int) -> None:
        hooks = Hooks(holder.entry.fds["hooks"])
        with borrowed(holder) as sock:
            state = hooks.state(sock)
            if state.role != layout.LISTENER or (gate := hooks.gate(state.real_port)) is None:
                raise ProcessLookupError
            hooks.set_state(sock, state._replace(program=holder.entry.number))
            if gate.instance != instance:
                hooks.gate_map.put(layout.U32.pack(state.real_port), gate._replace(instance=instance).packed())

    def assign_connections(self, previous: int, successor: ProgramEntry) -> bool:
        hooks = Hooks(successor.fds["hooks"])
        sockets = {
            inode for inode, state in _states(hooks) if state.program == previous and state.role == layout.SERVER
        }
        for found in holders(sockets - {0}, [successor]).values():
            for holder in found[:1]:
                with suppress(ProcessLookupError), borrowed(holder) as sock:
                    hooks.set_state(sock, hooks.state(sock)._replace(program=successor.number))
        return 0 in sockets


def _states(hooks: Hooks) -> list[tuple[int, SocketState]]:
    """Return the inode and state of each socket that the hooks know. The inode is 0 while it waits for accept()."""
    with sock_diag.open_socket() as netlink:
        stored = list(sock_diag.tcp_storage(netlink, hooks.ends.fd))
    return [(sock.inode, SocketState.unpack(sock.value)) for sock in stored if sock.inode or sock.is_unfinished]
