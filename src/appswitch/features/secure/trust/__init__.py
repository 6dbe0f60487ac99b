"""Host identities of a secure cluster: keys, certificates, signed statements and join tokens. No I/O, no clock.

Start reading at `ledger.py`, the replicated set of signed statements (`statements.py`) about who is a member and where.
features/secure/router does the I/O.

Admin hosts hold the key of the cluster's certificate authority. A new host presents a join token (`issued_tokens.py`)
and gets a certificate (`certificates.py`). `absence.py` decides when an ephemeral host is removed, `compaction.py`
bounds the ledger, and `succession.py` replaces the authority. `row_signatures.py` authenticates the rows that hosts
replicate, `reservation_notices.py` what admins say of reserved names, and `signing.py` has the Ed25519 primitives.
"""
