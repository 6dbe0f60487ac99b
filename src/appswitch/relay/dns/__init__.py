"""Answers the DNS queries of programs. Start with the list of steps in `queries.py`.

**A query** reaches the relay like any other datagram, and `server.py` receives it. Unless a cache has its answer, it
passes the steps in order until one takes it. `appswitch.dns.answers` answers it from the service table as its client
sees that (`views.py`, `table/names.py`). For any other name, `forwarding.py` has `resolvers.py` choose the servers,
usually the host's, and `appswitch.dns.forward` asks them. A feature's steps come before the table's, so a container's
engine may be asked first. `recording.py` records failed lookups, and the names of outside addresses.
`search_step.py` ends a resolver's search at one of our names.

**An outside name** may leave only if `filtering.py` allows it. `grants.py` stores the answer's addresses as *grants*
(`table/outside/grants.py`, beside the service table) before it delivers them. When the program then connects,
`table/outside/outside_names.py` gives `route()` the address's names, and tells a cache when they have changed.
`model/routing/granting.py` applies an allow list to them. Behind a proxy, `stand_ins.py` answers if no server does.
`filtering.py` keeps the steps of a resolver's search out of the denials.

**Three caches** each save different work. A query meets them in this order:

1. `repeats.py` saves parsing and building packets. It has copies of the next cache's answers as whole IPv4 packets
   (`replies.py`). Under root's switch, `offload.py` has the kernel send a busy program's.
2. `recent_answers.py` saves the steps. It has each program's answers from the table and from servers, also at its
   loopback sockets and for IPv6, and the table's also over TCP. It is emptied when the table, a program or the
   resolvers change, and when a grant is evicted. A server's answer also expires within a second.
3. `appswitch.dns.upstream.Cache` saves asking a server. It comes after the steps, and keeps servers' answers for their
   TTL, for all programs that use the same servers. It also serves queries over TCP.

A retransmission of a query that is still open skips the steps too (`retransmissions.py`). The queries of a long
burst wait for their turn in `backlog.py`.

`streams.py` serves DNS over TCP, and `resolver_file.py` writes the resolv.conf that programs see. `hosts_cache.py`
chooses the names for a program's /etc/hosts, if it has asked for that.

`table/outside/dns_servers.py` decides which datagrams to port 53 come here at all.
"""
