"""Parses, builds and rewrites IP packets. This package does no I/O."""
