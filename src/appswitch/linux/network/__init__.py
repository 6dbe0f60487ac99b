"""Configures and reads network devices, addresses and routes, mostly with netlink."""
