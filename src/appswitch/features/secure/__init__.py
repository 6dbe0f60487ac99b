"""Secure clusters: a certificate for each host, and WireGuard between them (docs/clusters.md)."""
