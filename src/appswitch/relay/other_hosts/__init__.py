"""Exchanges datagrams with the relays of other hosts, and asks them about ports that the service table lacks.

Start with `remote_conversations.py`, which has both ends of a conversation between hosts. `peer_relays.py` sends and
receives its datagrams, each with a header, and in batches where it can. Once a conversation is established,
`core_forwarder.py` lets the compiled core forward it.

**A port is not in the table yet.** `host_queries.py` asks the hosts of its virtual IP: for UDP by
`receiver_queries.py`, which holds the datagrams meanwhile, and for a worker's TCP connect by `listener_queries.py`.

**A port stays closed.** Hosts that have promised so by a lease are not asked again. `refusal_leases.py` connects the
asking side, `received_leases.py`, and the promising side, `granted_leases.py`.

**A row is outdated.** A datagram that followed it comes back, and is routed again (`returned_datagrams.py`). For TCP,
`trap/listeners/listen_barrier.py` instead delays `listen()` on a port that was used before.

**A table fills up.** `socket_queries.py` asks the clients' hosts which of their sockets are closed.
"""
