"""Learns from the switch what the parts of a copy do, and stops them.

`readiness.py` asks the switch who listens, and decides which parts are ready. `diagnosis.py` compares its answer with
the runner's, `remote_parts.py` adds the other hosts, and `listing.py` makes the rows of `app ps` from these.

A part is drained (`drains.py`) before its processes are stopped (`process_tree.py`). If its runner was killed,
`leftovers.py` does both.
"""
