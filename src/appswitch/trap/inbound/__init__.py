"""Inbound connections."""
