"""The transports, which carry out a connect() that routing has allowed. Start reading at `attempt`, then `tcp`.

Each works on an `Attempt`, which holds the caller's socket and can replace it. On one host, `tcp` connects it inside
its own namespace. If a side asks for that, `unix` replaces it with one end of a Unix pair instead. `remote` reaches
another host, and `egress` the outside. `gateway` and `proxy` reach it through one of those, and
`own_tunnel` through a device that the program has added, such as a VPN's.
`pod_network` serves pods when another node's real ports are blocked. `full_queue` has the connects that wait for
space in an accept queue, and `backlogged_connects` those of them that have a placeholder.

A connect() that needs an answer from the network first runs in `background`. The program has a *placeholder*
meanwhile, a TCP socket that stays in SYN_SENT, and gets the real socket when it asks for the result. If it never asks,
the gateway process splices the two. Such a connect is `detached` from its call, so a transport has a second form for
it, named `dial`.
"""
