"""What hosts of a cluster share: the join token, the keys, and a replica of every host's rows of the service table.

`token` encodes what a new host needs to join, and `underlay` chooses its address. `ring` holds the cluster's keys,
`keys` derives one for each purpose, and `key_usage` counts their use. `replica` decides which updates are new, `repair`
fetches missed ones, and `mirror` connects the replica to the local table. `rows` and `wire` are the encodings. The
router process (switch/router) calls most of this, and sends the messages by gossip.
"""
