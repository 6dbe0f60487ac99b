"""Finds out whether the host's firewall has rules for the traffic between the containers of a bridge.

`chains` has the decision: it follows a container's packets through the rules. `nft_chains` reads those of nftables and
iptables-nft for it, and `legacy_chains` those of iptables-legacy. `watch` notices when they change.
"""
