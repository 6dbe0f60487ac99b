"""Passes listeners from one actor to another, as a server does in a seamless reload."""

import os
from collections import Counter
from itertools import count
from pathlib import Path

from support.program import wait_until

_doors = count()


def send(old, new, sock="web"):
    """Send a socket. It stays in flight until `receive`."""
    door = f"door-{next(_doors)}"
    new(f"door = socket(AF_UNIX, SOCK_DGRAM); door.bind({door!r}); os.chmod({door!r}, 0o777)")
    old(f"out = socket(AF_UNIX, SOCK_DGRAM); out.connect({door!r}); send_fds(out, [b'.'], [{sock}.fileno()])")


def receive(new, sock="web"):
    new(f"{sock} = socket(AF_INET, SOCK_STREAM, 0, recv_fds(door, 1, 1)[1][0])")


def hand(old, new, sock="web"):
    send(old, new, sock)
    receive(new, sock)


def number_of(switch, actor):
    actor("None")
    return next(row["id"] for row in switch.ask("ps") if row["pid"] == actor.pid)


def end(switch, actor):
    """End a program, and wait until the switch has removed it."""
    actor.close()
    wait_until(lambda: all(row["pid"] != actor.pid for row in switch.ask("ps")), lambda: "the end of the program")


def await_owner(switch, actor, ports=(80,)):
    """Wait until the rows at these ports are this program's, and return them."""
    wanted = [(port, number_of(switch, actor)) for port in ports]

    def look():
        rows = sorted((row for row in switch.services() if row["port"] in ports), key=lambda row: row["port"])
        return [(row["port"], row["program"]) for row in rows] == wanted and rows

    return wait_until(look, lambda: f"{wanted} in {switch.services()}\n{switch.describe()}")


def resources(switch):
    """Count what a handover could leak: descriptors by kind of process, files, and rows."""
    processes = switch.ask("status")["processes"]
    counts = Counter()
    for row in processes:
        counts[row["role"].partition("-")[0]] += len(os.listdir(f"/proc/{row['pid']}/fd"))
    files = [path for folder in ("l", "state") for path in Path(switch.run_dir, folder).iterdir()]
    return dict(counts) | {"files": len(files), "rows": len(switch.services()), "programs": len(switch.ask("ps"))}
