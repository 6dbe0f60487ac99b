"""Values and decisions of a secure cluster: tunnel addresses, a tunnel's health and MTU, and reservations.

Start with `tunnel`, which says what a source address inside the tunnel proves. From the results of probes,
`tunnel_health` decides a tunnel's state and failure, and `path_mtu` its MTU. While a host is away, its names and
addresses are refused instead of being treated as outside ones. `reservation` decides when that ends.
"""
