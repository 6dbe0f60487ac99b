"""Stores the versions of the access policy, replicates them between hosts, and enforces the newest one.

Start reading at `store.py`, which makes every change: it saves the versions (`history.py`), writes the newest into the
service table, and offers it to other hosts (`exchange.py`). In a secure cluster, it has each version signed and
verified through `extension.py`. `requests.py` handles `appswitch policy`, and `cut.py` closes open connections that a
new version denies. The rules themselves are in model/policy.

A policy's *owners* reserve names, addresses and tags for certain users and hosts. `model/policy/owners.py` decides who
may have which. `owners.py` then refuses `run` and `tag` on this host, `cluster/ownership.py` filters other hosts' rows,
and `model/policy/verdict.py` denies connections.
"""
