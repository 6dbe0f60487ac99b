"""Counts what fails under pressure, on a bridge and under AppSwitch: `make bench WHAT=pressure`.

It uses the tests' hosts, which are network namespaces.

    situations.py  the servers, faults and clients of each situation
    networks.py    the bridge, and the switches on one host or two
    observers.py   the bystander and the switches' memory, for runs with `--scale`

Redis, nginx, Caddy and curl are Debian's. The other clients and the UDP servers are small Python programs. On the
bridge, curl knows the addresses of both instances, and Caddy checks their health itself. Under AppSwitch, both know one
address. Faults of the link between hosts do not apply to one host.

With `BENCH_ARGS="--scale 10"`, the benchmark applies ten times each load, and also prints the switch's memory, the
failures of a bystander, and whether everything recovers.
"""
