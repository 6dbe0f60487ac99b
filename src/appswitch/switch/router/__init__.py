"""The router: this host's member of the cluster, a process of its own with an asyncio loop.

`router` starts gossip and connects the parts; `cluster_joiner` joins through the seeds. `replication` exchanges rows of
the service table with other hosts. `cluster_keys` applies the keys that `key_changes` and `key_renewal` choose. The
router reads and writes the table, and takes orders only from the supervisor, through `supervisor_channel`.
"""
