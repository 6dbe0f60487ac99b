"""Forms a cluster of test hosts, and waits for its members."""

from support.hosts import Host, Hosts, network_address
from support.program import wait_until
from support.switch import Row

NODE = ("--node-interface", "eth0", "--timings", "local")


def cluster(lab: Hosts, count: int | None = None) -> str:
    """The first hosts as one cluster; its token."""
    first, *others = list(lab)[:count]
    first.up(*NODE)
    token = str(first.cli("token")).strip()
    for host in others:
        host.up("--join", token, "--timings", "local")
    await_members(list(lab)[:count])
    return token


def members(host: Host, state: str | None = None) -> list[Row]:
    """Rows of `appswitch members`, all or those in a state."""
    return [row for row in host.ask("members") if state in (None, row["state"])]


def await_members(hosts: list[Host]) -> None:
    """Each of these knows all of them."""
    expected = sorted(host.address for host in hosts)
    for host in hosts:
        wait_until(
            lambda host=host: sorted(network_address(row) for row in members(host, "alive")) == expected,
            lambda host=host: f"{host!r} to know {expected}: {members(host)}",
        )


def await_value(actor, code: str, wanted: object) -> None:
    """Wait until an actor's expression has this value."""
    wait_until(lambda: actor(code) == wanted, lambda: f"{code} to be {wanted!r}, not {actor(code)!r}")
