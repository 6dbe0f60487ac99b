"""`handing.py ACTION ARG...` gives the switch descriptors that `appswitch run` would not.

    kinds FILE KIND...   starts a program for each kind of descriptor, with the file in its place
    requests FILE COUNT  attaches the file to a query, to a malformed request, and to COUNT unfinished ones
    device ARG...        is `appswitch ARG...`, but leaves the program a copy of its device as descriptor 100

The first two open the file, print "open", wait for a line of input, and then print each of the switch's answers.
"""

import os
import socket
import sys

from appswitch.cli.main import main
from appswitch.control import client, paths, wire
from appswitch.control.errors import SwitchError
from appswitch.switch.supervisor.programs.descriptors import _COUNTS

send = client.ControlConnection.request


def run_with(kind: str, file: int, done: int) -> None:
    def request(connection, message, fds=()):
        if message.op != "attach":
            return send(connection, message, fds)
        rest = iter(fds)
        groups = {each: [next(rest) for _ in range(message.fds.get(each, 0))] for each in _COUNTS}
        groups[kind] = [file] * (len(groups[kind]) or _COUNTS[kind][1])
        message.fds = {each: len(group) for each, group in groups.items()}
        if kind == "device":
            message.device = {"kind": "tun"}  # the other kinds are sockets
        try:
            print(kind, send(connection, message, [fd for group in groups.values() for fd in group]), flush=True)
        except SwitchError as error:
            print(kind, error, flush=True)
        os.write(done, b"\0")
        os._exit(0)  # this waits for the file system

    client.ControlConnection.request = request
    sys.argv[1:] = ["run", "--", "true"]
    main()


def try_kinds(file: int, kinds: list[str]) -> None:
    finished, done = os.pipe()
    for kind in kinds:
        if not os.fork():
            run_with(kind, file, done)
        os.read(finished, 1)


def try_requests(file: int, count: int) -> None:
    query = wire.encode({"op": "status"})
    for data in (query, query[:-1] + b"!", *[query[:-1]] * count):
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(paths.RunDir(os.environ["APPSWITCH_RUN_DIR"]).control)
            wire.send_all(sock, data, [file, file])
            print(wire.receive(sock).get("error"), flush=True)


def keep_device(connection, message, fds=()):
    if message.op == "attach":
        os.dup2(fds[message.fds["listener"]], 100)
    return send(connection, message, fds)


action = sys.argv.pop(1)
if action == "device":
    client.ControlConnection.request = keep_device
    sys.exit(main())
opened = os.open(sys.argv[1], os.O_RDWR)
print("open", flush=True)
input()
if action == "kinds":
    try_kinds(opened, sys.argv[2:])
else:
    try_requests(opened, int(sys.argv[2]))
print("done", flush=True)
