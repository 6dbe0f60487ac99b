"""Implements DNS itself: messages, answers for the names of programs, and forwarding to other servers.

The relay calls this package for each query, in the order that `relay/dns/queries.py` lists. Start with `decide` in
`answers.py`, which answers a query from the service table's names, with `ports.py` for SRV queries.
`search_end.py` keeps a resolver from searching on after such an answer.

Other queries go to the host's resolvers. `forward.py` has the sockets, `inquiries.py` decides which server to ask and
when, and `upstream.py` converts and caches the messages. `admission.py` queues those that exceed the limits.

`message.py` is the wire format, and `addresses.py` reads the addresses in an answer. `lookups.py` finds failed lookups.
`resolv_conf.py` reads the host's resolv.conf, and writes the one that programs see.
"""
