"""TCP connections between hosts, for the worker and the gateway. It knows nothing of trapped calls or event loops.

Outbound, `balancer` orders a service's instances using `open_connections`, `dialer` tries them, and `hosts` has the
keys and the recent failures. `egress_gateways` and `gateway_dialer` do the same for gateways to the outside.

Inbound, `listening` opens a real port (a port of the host where others reach an instance), `header_reader` reads the
header, `replay_windows` and `source_check` help to verify it, and `handoff` queues the socket for the program. `tcp`
has the socket calls of both directions.
"""
