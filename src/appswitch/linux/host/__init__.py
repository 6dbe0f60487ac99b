"""Finds out what this machine offers: processors, memory, privileges, kernel features and systemd."""
