"""Adds and clears faults by control requests, which is cheaper than a command for each."""

from appswitch.control.requests import AddFault, ClearFaults, ListFaults
from support.program import wait_until
from system.service.acting import source

#: The code that each actor gets.
ACTOR_CODE = source("udp") + source("attempts")
REFUSED = "ECONNREFUSED"


def add(host, to, effect="refuse", **fields):
    return host.request(AddFault(to=to, effect=effect, **fields))


def clear(host):
    """End all faults, and return their final hits."""
    return [row["hits"] for row in host.request(ClearFaults())]


def _hits(host):
    return sum(row["hits"] for row in host.request(ListFaults()))


def await_hits(host, count):
    wait_until(lambda: _hits(host) == count, lambda: f"{count} hits, not {_hits(host)}")


def check_health_command(host, program_on, *options):
    """Assert that a program's own connections are hits, but not the one that its health command keeps open."""
    round_trip = "exec 3<>/dev/tcp/127.0.0.1/8099 && echo >&3 && read <&3"
    command = f"bash -c 'until {round_trip}; do sleep 0.1; done; exec sleep 600'"
    add(host, "localhost:8099")
    health = [f"--health=cmd:{command}", "--health-interval=60", "--health-timeout=60"]
    server = program_on(host, "checked", *options, *health)
    server("accepted = serve(8099)")
    wait_until(lambda: server("len(accepted)") or _hits(host), lambda: "the health command's connection")
    assert _hits(host) == 0
    assert (server("attempt('127.0.0.1', 8099)") != "ok", clear(host)) == (True, [1])
    server("sock = call('127.0.0.1', 8099); round_trip(sock)")
    assert add(host, "localhost:8099", None, cut=True)["hits"] == 1


def reasons(host, client):
    """Return the verdict and rule of each of a client's flows that a fault has caused."""
    flows = host.ask("flows")["flows"]
    return [
        (row["verdict"], row["rule"]) for row in flows if row["client"] == client and "fault" in (row["rule"] or "")
    ]
