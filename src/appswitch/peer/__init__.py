"""TCP connections between hosts, for the worker and the gateway. It knows nothing of trapped calls or event loops.

Outbound, `balancer` orders a service's instances, `dialer` tries them, and `hosts` has the keys and the recent
failures. `egress_gateways` and `gateway_dialer` do the same for gateways to the outside.

Inbound, `listening` opens the port of this host at which others reach an instance, `header_reader` reads the client's
identity, `source_check` helps to verify it, and `handoff` queues the socket for the program. While that queue is full,
clients wait in `backlog_waiters`.

`header/` has the formats of the headers. `client_users` finds the user of a client of this machine.
"""
