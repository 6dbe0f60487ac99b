"""Holds the sockets that the relay or the gateway process stores for its replacement."""

from appswitch.control.channel import messages
from appswitch.switch.fd_store import with_prefix
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext


class ChildSockets:
    """The sockets of one child. The keeper process has copies for the next supervisor, under keys with `prefix`."""

    def __init__(self, context: SupervisorContext, child: Child, prefix: str) -> None:
        self._loop, self._keeper, self._children = context.loop, context.keeper, context.children
        self._child, self._prefix = child, prefix

    def send_all(self) -> None:
        """Give a new process the sockets that its predecessor has stored."""
        for key, item in with_prefix(self._keeper.stored, self._prefix).items():
            self._children.send(self._child, messages.Keep(key, item.fds))

    def on_message(self, message: messages.Keep | messages.Forget) -> None:
        """Store (`Keep`) or close (`Forget`) the sockets of one key."""
        key = self._prefix + message.key
        if (item := self._keeper.stored.get(key)) is not None:
            self._keeper.drop(key)
            self._loop.close_later(item.fds)
        if isinstance(message, messages.Keep) and message.fds:
            self._keeper.put(key, {}, message.fds)
