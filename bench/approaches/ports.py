"""Per-application ports: plain processes, known by their host's address and a port of their own."""

from __future__ import annotations

from .approach import Application, Approach


class Ports(Approach):
    port = 8001

    def endpoint(self, service: Application) -> str:
        return f"{self.bed.servers[0].address}:{self.port}"
