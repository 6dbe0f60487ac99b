"""Tracks the programs' connected sockets (*ends*), in mapped files that survive a worker."""
