"""The files that a host of a secure cluster keeps on disk, beside its membership file.

Start reading at `trust_file.py`, which has the host's identity: its keys, its certificate and the ledger of members.
`reservation_file.py` has the names that are reserved for other hosts, and `audit_log.py` records what was done.

When a host joins, `identity_files.py` stages the new identity until the join is saved, so that a failed join leaves the
earlier one intact. When the host leaves, it deletes the identity.
"""
