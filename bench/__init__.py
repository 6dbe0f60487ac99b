"""The benchmarks behind the figures in docs/. They compare AppSwitch with the kernel's own networking.

Run them from the repository root. A result is keyed by case (benchmark), cell (workload) and variant (network).

The benchmarks:

    host/        the cases of `make bench WHAT=host`, which __main__.py runs: the overhead on one host
    workloads/   ordinary application stacks: gunicorn, PHP-FPM, Go, Node and others; and one stream of iperf
    busy/        servers with thousands of idle clients, and UDP and DNS that leave the host, with and without root
    pressure/    failures with stopped servers, bursts and thousands of clients, beside a bridge
    features/    the cost of single features: UDP, containers, Kubernetes, policy and others
    multihost/   several hosts, each a network namespace: clusters, encryption, gateways and failures
    approaches/  one service with routes, ports, VXLAN, NAT, DNS, a proxy and AppSwitch
    simulation/  simulated clusters of up to 16,000 hosts
    all.py       `make bench WHAT=all`: everything that writes a page, in turn

Their infrastructure:

    harness/     the command line, processes, networks and statistics that they share
    programs/    the clients, servers and other small programs that they run
    report/      renders their pages and charts

They also use the tests' fixtures, in tests/support.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
