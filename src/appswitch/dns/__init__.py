"""The DNS server for programs. The relay process calls it with each query, and with read access to the service table.

`answers` answers for the names of programs, with `ports` for SRV queries. Other queries go to the host's resolvers:
`forward` has the sockets, `inquiries` decides which server to ask and when, and `upstream` converts and caches the
messages. `message` is the wire format. `engine_first` lets a container engine's DNS take precedence, and `lookups`
finds failed lookups. `resolv_conf` reads the host's resolv.conf, and writes the one that programs see.
"""
