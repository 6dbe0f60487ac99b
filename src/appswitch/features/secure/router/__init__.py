"""The router's support for a secure cluster, whose hosts have certificates and WireGuard (docs/clusters.md).

An *admin* host has the key of the certificate authority. The *ledger* is the set of signed statements that say who is a
member, and at which address. `trust` obtains this host's certificate (`enrollment`, `identity`). `member` then serves
TLS (`tls`), syncs the ledger (`exchange`), configures WireGuard (`mesh`), and tests each tunnel (`monitor`, `probes`).
`commands` and `status` answer the CLI.
An admin also admits hosts (`admission`), removes absent ones (`upkeep`), and replaces the authority (`rotation`).
"""
