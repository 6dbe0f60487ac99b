"""The worker's part of containers: sockets and listeners on the engine's network."""
