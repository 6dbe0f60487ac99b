"""The gateway: a process that forwards TCP connections and UDP datagrams between the cluster and outside networks.

`gateway.py` is the process, and `context.py` holds what its parts share. For ingress, `ports.py` opens the ports that
programs publish, and `ingress.py` and `ingress_datagrams.py` pass their clients to a service's instances. For egress,
`egress.py` and `egress_datagrams.py` connect to the outside for programs on other hosts. `splice.py` moves TCP data.
Ingress and egress have separate limits (`limits.py`), so that neither starves the other.
"""
