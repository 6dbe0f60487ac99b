"""The relay's part of containers: UDP, DNS, multicast and ping on the engine's network."""
