"""The gateway: a process that carries connections and datagrams between the cluster and the outside.

`gateway` is the process, `context` what its parts share. `ports` opens what programs publish. `ingress` and
`ingress_datagrams` bring clients in, `egress` and `egress_datagrams` let programs out. `splice` moves the data.
Each `direction` has its own `limits`.
"""
