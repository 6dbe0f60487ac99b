"""Connections between hosts, shared by the worker and the gateway. Knows nothing of trapped calls or event loops.

Outbound: `balancer` orders the instances, `dialer` tries them, and `hosts` has the keys and the recent failures.
Inbound: `listening` opens a real port, `header_reader` reads the header, and `handoff` queues the socket for a program.
`tcp` has the socket calls of both directions.
"""
