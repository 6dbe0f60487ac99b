"""Reads and writes packet filters: nftables and iptables-legacy."""
