"""Host identities of a secure cluster: keys, certificates, signed statements and join tokens. No I/O, no clock.

Admin hosts hold the key of the cluster's certificate authority. A new host presents a join token (`issued_tokens`) and
gets a certificate (`certificates`). The `ledger` is the replicated set of signed `statements` about who is a member and
where. `compaction` bounds it, `absence` decides when ephemeral hosts are removed, and `succession` replaces the
authority. `row_signatures` authenticates the rows that hosts replicate, and `signing` has the Ed25519 primitives.
switch/router/secure does the I/O.
"""
