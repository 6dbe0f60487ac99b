"""The supervisor's part of a secure cluster: signed policies, the host's identity, and the queries about trust.

Start reading at `extension.py`, which `appswitch.assembly` lists. It imports cryptography late, so that only the
processes that sign or verify pay for it.

When a policy is applied on an admin host, `policy_signatures.py` signs it with the authority's key, and the other hosts
verify that before they adopt it. `trust_query.py` answers `appswitch trust`.
"""
