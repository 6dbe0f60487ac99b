"""Reads and writes packet filters: `nftables`, and `xtables` for iptables-legacy. The other files each use them.

A datagram to localhost stays in the kernel if the program has a socket for it. Otherwise `udp_diversion` moves it to
the program's device, where the relay reads it. When a container gets firewall rules, `firewall_copy` copies them from
the program's namespace to the engine's. `tunnel_rules` has the rules for the tunnel of a secure cluster.
`tcp_rules` tells whether the rules that a program has added could act on its connections.
"""
