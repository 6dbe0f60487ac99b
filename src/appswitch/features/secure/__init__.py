"""Secure clusters: a certificate for each host, and WireGuard between them (docs/guides/clusters.md).

Start reading at `router/extension.py`, which has the checks that the router applies. `trust/` has the certificates and
signed statements, without I/O. `router/` does the I/O, `files/` keeps the results on disk, and `supervisor/` signs
policies and answers queries. A switch without this feature refuses to run as a member of a secure cluster.

When a host joins, `router/enrollment.py` gets its certificate by TLS. `router/exchange.py` spreads the *ledger* of
members (`trust/ledger.py`), and `router/mesh.py` makes WireGuard follow it. Gossip and the real ports then use the
host's address in the tunnel. So no process but the router knows of encryption: the others only call
`peer/source_check.py`, which checks a peer's source address.

The docstring of each subfolder tells the remaining scenarios.
"""
