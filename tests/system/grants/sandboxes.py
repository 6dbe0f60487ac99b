"""Starts actors in sandboxes, and lets them run `appswitch` there."""

import shutil
from collections.abc import Sequence

from support.switch import Switch
from system.grants.world import HELPERS
from system.service.acting import SOURCES, Actor, start_actor

_COMMANDS = """
def appswitch(*words, **keywords):
    done = subprocess.run([{command!r}, *words], capture_output=True, text=True, **keywords)
    return [done.returncode, done.stdout + done.stderr]
"""
#: Echoes one byte at these ports, over TCP and UDP, and IPv4 and IPv6.
ECHO = """
def echo_at(*ports):
    def stream(listener):
        while True:
            with listener.accept()[0] as sock:
                sock.send(sock.recv(1))

    def datagrams(sock):
        while True:
            sock.sendto(*sock.recvfrom(1))

    for port in ports:
        sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        sock.bind(("::", port))
        listener = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
        threading.Thread(target=datagrams, args=[sock], daemon=True).start()
        threading.Thread(target=stream, args=[listener], daemon=True).start()
    return sock.getsockname()[1]
"""


def start_sandbox(host: Switch, python: str, name: str | None, options: Sequence[str]) -> Actor:
    """Start an actor that knows HELPERS and `appswitch(*words)`, which returns the exit code and the output."""
    shutil.copyfile(SOURCES / "actor.py", host.work / "actor.py")
    home = host.base / "home"  # a sandbox refuses the home folder as its working folder
    home.mkdir(exist_ok=True)
    actor = start_actor(host, host.work, python, name, options=["--sandbox", *options], env={"HOME": str(home)})
    actor(HELPERS)
    actor(_COMMANDS.format(command=host.command_line([])[0]))
    return actor
