"""Decisions about serving one host's programs: their worker, their ports, their queues, and draining them."""
