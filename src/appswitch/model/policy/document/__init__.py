"""A policy as people write it: reading it, running its tests, and finding likely mistakes. Pure."""
