"""Counts what fails under pressure, on a bridge and under AppSwitch: `make bench WHAT=pressure`.

It uses the tests' hosts, which are network namespaces, so tests/ must be on PYTHONPATH.

    situations.py  the servers, faults and clients of each situation
    networks.py    the bridge, and the switches on one host or two
    observers.py   the bystander and the switches' memory, for runs with `--scale`
"""
