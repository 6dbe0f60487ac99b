"""Configures and reads network devices, addresses and routes, mostly with netlink.

Start with `device`, which makes the device by which a program's datagrams reach the relay. `netlink` builds its
requests, in the framing of `netlink_frames`. `addresses` and `routes` read those of the host, and `proc_net` those of
another process. `traffic_rules` copies the routes and qdiscs that a container adds to its engine's namespace, and
`wireguard` sets up the tunnel of a secure cluster. `additions` follows what a program adds to its own namespace, where
`route_lookup` then finds a packet's route.
"""
