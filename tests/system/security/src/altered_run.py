"""`altered_run.py CHANGE ARG...` is `appswitch ARG...`, but changes the request that hands over its descriptors.

CHANGE is `host:KIND,...` for sockets of the host's network namespace in place of those kinds, `engine` for a
container's socket, `server` for a report socket that leads to a server, or `down` for that request instead.
"""

import os
import socket
import sys

from appswitch.cli.main import main
from appswitch.control import client, requests

change, _, kinds = sys.argv.pop(1).partition(":")
on_host = {
    "acceptors": socket.socket(),
    "diags": socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 4),
    "dns": socket.socket(type=socket.SOCK_DGRAM),
    "route": socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE),
}
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.bind("")
server.listen()
to_server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
to_server.connect(server.getsockname())
send = client.ControlConnection.request


def request(connection, message, fds=()):
    if message.op != "attach":
        return send(connection, message, fds)
    if change == "down":
        return send(connection, requests.StopSwitch(force=True))
    rest = iter(fds)
    groups = {kind: [next(rest) for _ in range(count)] for kind, count in message.fds.items()}
    if change == "host":
        for kind in kinds.split(","):
            groups[kind] = [on_host[kind].fileno()] * max(1, len(groups[kind]))
    elif change == "engine":
        groups["engine"] = groups["diags"][:1]
    elif change == "server":
        groups["report"] = [to_server.fileno()]
    message.fds = {kind: len(group) for kind, group in groups.items()}
    return send(connection, message, [fd for group in groups.values() for fd in group])


client.ControlConnection.request = request
os._exit(main())  # finalizing the sockets would make trapped calls, which nobody answers after a refusal
