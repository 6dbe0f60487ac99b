"""Inspects and changes processes: their descriptors, memory, epolls, credentials and priority."""
