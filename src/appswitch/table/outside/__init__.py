"""Knows the names of outside addresses, for allow lists and for policy rules by domain name.

The relay stores the addresses of each DNS answer as `grants` (with `grant_writer`) before it delivers the answer.
`outside_names` gives `route()` the names of an address from those and from the host's `hosts_file`, and tells a cache
when they have changed. `model.routing.granting` then applies an allow list to them.
"""
