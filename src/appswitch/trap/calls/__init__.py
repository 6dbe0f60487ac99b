"""The trapped calls, one file a family. A handler gets the worker, the program and the call, and answers it."""

from __future__ import annotations

from appswitch.trap.calls import accept, bind, connect, epoll, ioctl, listen, names, nested, nested_connections, options
from appswitch.trap.calls.nested import or_nested
from appswitch.trap.worker import Handler

HANDLERS: dict[str, Handler] = {
    "connect": or_nested(connect.connect, nested_connections.connect),
    "accept": or_nested(accept.accept, nested_connections.accept),
    "accept4": or_nested(accept.accept, nested_connections.accept4),
    "getsockname": or_nested(names.getsockname, nested.getsockname),
    "getpeername": or_nested(names.getpeername, nested.getpeername),
    "bind": or_nested(bind.bind, nested.bind),
    "listen": or_nested(listen.listen, nested_connections.listen),
    "setsockopt": or_nested(options.setsockopt, nested.setsockopt),
    "getsockopt": or_nested(options.getsockopt, nested.getsockopt),
    "epoll_create": epoll.create,
    "epoll_create1": epoll.create,
    "ioctl": ioctl.ioctl,
}
