"""The relay: the process at the other end of every program's network device. It forwards UDP and answers DNS.

`relay.py` reads the devices. `datagrams.py` routes each conversation (one pair of addresses and ports) once, and
`conntrack.py` remembers the route. It leads to a program on this host (`local.py`), to another host's relay
(`remote_conversations.py`), or outside (`egress_conversations.py`). Later datagrams take `fast_path.py`, or stay in the
kernel (`offload/`). `dns_queries.py` handles DNS. Everything runs in one thread, which must never block.
"""
