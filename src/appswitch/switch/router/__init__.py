"""The router: the process that represents this host in the cluster. It runs an asyncio loop and carries no traffic.

`router` starts gossip and connects the components; `cluster_joiner` joins through the seeds. `replication` exchanges
rows of the service table with other hosts, once `policy_gate` allows it. `cluster_keys` applies the keys that
`key_changes` and `key_renewal` choose. `secure/` adds certificates and a tunnel. The router reads and writes the table,
and takes commands only from the supervisor, through `supervisor_channel`.
"""
