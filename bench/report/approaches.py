"""Renders the section of docs/results/performance.md on other ways to give an application an identity."""

import math

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import NOT_MEASURED, Figure, Results
from .tables import figure, gaps, made, reflow, spread, table

NAME = "approaches"
ROUTED, PORTS, VXLAN, NAT = "routed addresses", "per-application ports", "VXLAN", "nftables NAT"
DNS, PROXY, APPSWITCH, KERNEL = "dnsmasq", "HAProxy", "AppSwitch", "AppSwitch, `--generator kernel`"
ROWS = (ROUTED, PORTS, VXLAN, NAT, DNS, PROXY, APPSWITCH, KERNEL)

SHARING, CALLER, SPEED, MOVE = "sharing", "caller", "speed", "move"
SHARED, IDENTIFIED = "shared port", "sees the caller"
THROUGHPUT, RATE = "Gbit/s", "connections a second"
OUTAGE, COMMANDS, HOSTS = "outage, ms", "commands for a move", "hosts"
CASES = {SHARING: (SHARED,), CALLER: (IDENTIFIED,), SPEED: (THROUGHPUT, RATE), MOVE: (OUTAGE, COMMANDS, HOSTS)}
"""The cells of each case, in the order of measurement. A move is last: it may leave the service unreachable."""

LARGE_MIB = 1
POLL_MS = 5
RECOVERY_SECONDS = 5
TTL = 1


def _verdict(result: Figure) -> str:
    return NOT_MEASURED if not result.samples else "yes" if all(result.samples) else "no"


def _outage(result: Figure) -> str:
    """Format the outage. An infinite sample means that the client never recovered, which a median must not hide."""
    if math.inf not in result.samples:
        return spread(result, 0)
    return "never recovers" if len(result.samples) == 1 else f"no recovery after move {len(result.samples)}"


def _commands(results: Results, row: str) -> str:
    commands, hosts = (results.get(MOVE, cell, row).samples for cell in (COMMANDS, HOSTS))
    return f"{figure(max(commands), 0)} on {figure(max(hosts), 0)} hosts" if commands else NOT_MEASURED


def files(run: Run) -> dict[str, str]:
    results = run.results
    rows = [
        [
            row,
            _verdict(results.get(SHARING, SHARED, row)),
            _verdict(results.get(CALLER, IDENTIFIED, row)),
            _outage(results.get(MOVE, OUTAGE, row)),
            _commands(results, row),
            spread(results.get(SPEED, THROUGHPUT, row)),
            spread(results.get(SPEED, RATE, row), 0),
        ]
        for row in ROWS
    ]
    text = f"""
## Approaches, measured

Table 1 of the [paper](../concepts.md#terms-of-the-paper) compares ways to give an application an identity.
Here nginx runs under each of them, and every cell is the result of an experiment.

{table(["", SHARED, IDENTIFIED, OUTAGE, COMMANDS, THROUGHPUT, RATE], rows)}

{made(run, "make bench WHAT=approaches")}

### Where AppSwitch loses

With the default generator, every new connection passes through the switch on both hosts. Its connection rate is
therefore below that of the approaches that stay in the kernel, and can be below HAProxy's. Its throughput is at best
that of plain ports: the data takes the same path.

A move takes no configuration, but the outage is longer than with a route, ARP entry, NAT rule or proxy that is updated
at once: `appswitch run` must start the program, and gossip must carry the news. AppSwitch also needs its processes on
every host, and must start the clients as well as the servers.

### Rows and columns

Each row has three hosts of its own, one for the clients and two for the service. They are network namespaces on a
bridge, and share the machine's processors. So the speeds show processor cost, not the limits of a real link.

- **{ROUTED}**: a namespace and a /32 route for each application. A move replaces the route.
- **{PORTS}**: plain processes; clients use the host's address. This is also the native speed.
- **{VXLAN}**: a namespace for each application, on a bridge that spans the hosts. A move sends a gratuitous ARP.
- **{NAT}**: masqueraded namespaces with published ports, and a service address that the clients' host translates.
  A move updates the maps and deletes the old conntrack entries.
- **{DNS}**: plain processes, a record with a TTL of {TTL} s, and a cache on the clients' host. A move rewrites the
  record. The outage follows from the TTL.
- **{PROXY}**: plain processes, and a TCP proxy with `splice-auto` on the clients' host. A move uses the runtime API.
- **{APPSWITCH}**: `appswitch run --name` for clients and servers, under root's switch.

The columns:

- **{SHARED}**: a second nginx listens on the same port of the same host, and a client reaches each.
- **{IDENTIFIED}**: nginx sees two client applications of one host at two different, constant addresses.
- **outage**: the time from the old instance's last answer to the new one's first. Every move is stop-then-start, and
  the client is never reconfigured. "Never recovers" means no answer within {RECOVERY_SECONDS} s.
- **{COMMANDS}**: all that the benchmark executes, including the two that stop and start nginx.
- **{THROUGHPUT}**, **{RATE}**: wrk fetches a file of {LARGE_MIB} MiB over kept connections, or a small one over a
  new connection each time.

The benchmark itself reconfigures the other approaches, without delay. In production a container engine and a control
plane would run those commands for you, and add their own delay.

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
