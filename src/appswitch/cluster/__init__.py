"""Connects hosts into a cluster, and gives each a replica of every host's rows of the service table.

`router/` is the process that does so, and `gossip/` is the protocol that carries its messages. The files beside them
have what the hosts share: the join token, the keys and the replica. Start reading at `replica.py`, and go on to
`mirror.py`.

A host is the only author of its rows, and numbers its changes. When another host's row arrives, `replica.py` therefore
decides by its number whether it is new, and `repair.py` fetches the changes that were missed. `ownership.py` filters
out the rows that the policy's owners deny to that host, and `mirror.py` writes the others into the local table.
`rows.py` and `wire.py` are the encodings.

A *record* is a small value that is replicated like a row. `policy_heads.py` reads and writes the records in which hosts
announce their versions of the policy. `member_list.py` writes the members into the table, for `appswitch members`.

When a host joins, `token.py` decodes what it needs, and `underlay.py` chooses its address. `ring.py` holds the
cluster's keys, `keys.py` derives one for each purpose, and `key_usage.py` counts their use. `serf.py` has the settings
for joining a Serf cluster too.
"""
