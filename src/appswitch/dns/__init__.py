"""DNS for programs. The relay calls it with each query and with the table's names; it writes nothing to the table.

`answers` decides what is answered here. The rest goes to the host's resolvers: `forward` has the sockets, `inquiries`
decides whom to ask and when, `upstream` makes the messages, `cache` keeps the answers.
`resolv_conf` reads the host's resolv.conf and makes the one that programs see.
"""
