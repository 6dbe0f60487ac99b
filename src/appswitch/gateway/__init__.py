"""The gateway: a process that forwards TCP connections and UDP datagrams between the cluster and outside networks.

Start with `gateway.py`, which is the process. `context.py` holds what its parts share.

**An outside client** reaches a port that a program has published, and that `ports.py` has opened. `target.py` orders
the service's instances, and `ingress.py` or `ingress_datagrams.py` passes the client to one of them.

**A program of another host** asks `egress.py` or `egress_datagrams.py` to reach the outside for it, and
`egress_policy.py` decides whether it may.

**TCP data** is moved by `linux/sockets/splice.py`. The gateway also joins a placeholder to the real socket, if its
program never asks for the result of a connect(). On a host that is no gateway, the process starts only for that.

**The process restarts** while the supervisor holds its sockets (`stored_sockets.py`). `ingress_datagrams.py` keeps each
UDP client's instance for the next process, which reopens the conversations.

Ingress and egress have separate limits (`limits.py`), so that neither starves the other.
"""
