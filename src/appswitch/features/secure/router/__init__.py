"""The router's part of a secure cluster: it gets the host's certificate, follows the members, and runs the tunnel.

Start reading at `extension.py`, which the router calls. An *admin* host has the key of the certificate authority. The
*ledger* is the set of signed statements that say who is a member, and at which address.

When a host starts, `trust.py` loads its certificate (`identity.py`) or requests one (`enrollment.py`), which an admin
grants (`admission.py`). `member.py` then serves TLS (`tls.py`), syncs the ledger (`exchange.py`) and configures
WireGuard (`mesh.py`). `clones.py` detects another machine with the same keys. When a member is removed,
`connections.py` resets the connections with it. `commands.py` answers `appswitch trust`, and `auditing.py` describes
the changes for the audit log.

While a host runs, `monitor.py` probes each tunnel (`probes.py`). `model/secure/tunnel_health.py` decides the tunnel's
state and failure, and `model/secure/path_mtu.py` its MTU.

When a host is away, its names and addresses stay reserved, because `reservations.py` has written them to the table
before its rows. DNS and `route()` therefore refuse them instead of going outside. `model/secure/reservation.py` decides
when that ends.

In a fleet whose hosts come and go, an admin's `upkeep.py` removes absent ephemeral hosts (`../trust/absence.py`), and
replaces former hosts by checkpoints (`../trust/compaction.py`).

When the authority is rotated, `rotation.py` certifies the same keys under a new one (`../trust/succession.py`).
Whatever else the authority signs must be signed again when its key changes.
"""
