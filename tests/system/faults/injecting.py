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


def await_hits(host, count):
    def hits():
        return sum(row["hits"] for row in host.request(ListFaults()))

    wait_until(lambda: hits() == count, lambda: f"{count} hits, not {hits()}")


def reasons(host, client):
    """Return the verdict and rule of each of a client's flows that a fault has caused."""
    flows = host.ask("flows")["flows"]
    return [
        (row["verdict"], row["rule"]) for row in flows if row["client"] == client and "fault" in (row["rule"] or "")
    ]
