"""The router's part in a secure cluster. `member.py` ties it together; docs/secure-cluster.md describes it."""
