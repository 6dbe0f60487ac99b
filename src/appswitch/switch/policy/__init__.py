"""Stores the versions of the access policy, replicates them between hosts, and enforces the newest one.

`requests` handles `appswitch policy`. `store` makes every change: it saves the versions (`history`), writes the newest
into the service table, and announces it to other hosts (`exchange`). `cut` closes open connections that a new version
denies. `owners` checks the names, addresses and tags that a program claims. The rules themselves are in model/policy.
"""
